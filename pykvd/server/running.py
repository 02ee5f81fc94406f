"""One run of a member: its parts are started in phases, and closed in reverse order."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from pykvd.api.v3.in_process import InProcessServices
from pykvd.api.v3.services import make_services
from pykvd.cluster.node.config import NodeConfig
from pykvd.cluster.node.feature_level import random_identity
from pykvd.cluster.node.force_new_cluster import RemovedMemberError, expel_others
from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.node import Node
from pykvd.common.corruption import DamagedError
from pykvd.common.files import layout, pinned_paths
from pykvd.common.logs import get_logger
from pykvd.common.open_files import connections
from pykvd.common.optional import warn_of_fallbacks
from pykvd.common.version import API_VERSION
from pykvd.config import Config, ConfigError
from pykvd.config.sizes import RECOMMENDED_REQUEST_BYTES, message_bytes
from pykvd.net.listening import by_address, check_free
from pykvd.net.transport import Server as Listener
from pykvd.net.transport.budget import MemoryBudget
from pykvd.raft import InvariantError
from pykvd.server.forming.bootstrap import bootstrap_member, has_data
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.server.listeners import client_limits, listen
from pykvd.server.machine_memory import usable_memory
from pykvd.server.maintenance import MaintenanceTasks, open_archive
from pykvd.server.storage_report import report_opened
from pykvd.server.unattended import Unattended, UnattendedTasks
from pykvd.server.wiring import make_split_brain_guard
from pykvd.store.auth.options import InvalidAuthOptionsError, make_tokens
from pykvd.store.auth.v2_auth import V2_UNPROTECTED, is_v2_unprotected
from pykvd.store.datadir.storage import Storage, open_storage, reading
from pykvd.store.membership import cluster_id

# HTTP, TLS and the peer network are imported where they are used: a server without them starts
# sooner.
if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

    from pykvd.api.http import Endpoints
    from pykvd.api.v3.services import Services
    from pykvd.cluster.node.peer_events import PeerEvents
    from pykvd.cluster.peer import PeerNetwork
    from pykvd.config.urls import URL
    from pykvd.net.tls.configured import MemberTls
    from pykvd.net.transport import Http, StreamHandler, UnaryHandler
    from pykvd.server.forming.split_brain_guard import SplitBrainGuard
    from pykvd.server.workers.processes import Workers
    from pykvd.store.archive.objects import Archive
    from pykvd.store.auth.tokens import Tokens
    from pykvd.store.datadir.directory import Directory

#: The default of --connection-memory-bytes is the memory divided by this.
MEMORY_SHARE = 4
#: Seconds that a stopping member may spend on sending its watches a last progress notification.
LAST_PROGRESS_S = 2.0
#: Without --backend-batch-interval, the store is committed within so many seconds of a write.
BATCH_INTERVAL_S = 0.1
#: While small writes keep coming, the store's commit may be postponed beyond BATCH_INTERVAL_S, up
#: to this many seconds after the first of them.
MAX_BATCH_INTERVAL_S = 1.0
#: The error of a removed member, in etcd's words.
REMOVED = (
    "the member has been permanently removed from the cluster; "
    "the data-dir used by this member must be removed"
)

_log = get_logger("server")


class RemovedError(Exception):
    """The member was removed from its cluster while it ran."""


class RemovedWhileConnectedError(RemovedError):
    """The member was removed from its cluster while connected, so not for being unreachable.

    It had a leader at that time, or applied the removal itself.
    """


class RunningMember:
    """The parts of a member from one start to the next stop.

    `stop` and `kill` also undo a start that failed half way. `on_failure` gets errors of the
    storage and RemovedError. `network_type` replaces `PeerNetwork`; `workers_type` makes the
    processes of --workers.
    """

    def __init__(
        self,
        config: Config,
        directory: Directory,
        on_failure: Callable[[BaseException], None],
        network_type: Callable[..., PeerNetwork] | None,
        workers_type: type[Workers] | None,
        unattended: Unattended | None = None,
    ) -> None:
        self._config = config
        #: The paths of the member's files. They lead through the open data directory, so they stay
        #: valid if it is moved. The member reaches its files only through them.
        self.directory = directory
        self._on_failure = on_failure
        #: A function that takes an error, stops serving at once (also during a stop), and reports
        #: the error.
        self.fail = on_failure
        self._network_type = network_type
        self._workers_type = workers_type
        self._unattended = unattended
        self._budget = MemoryBudget(
            config.connection_memory_bytes or usable_memory() // MEMORY_SHARE
        )
        self.addresses: list[tuple[str, int]] = []
        #: What the start waits for while there is no node yet.
        self.waiting_for = "looking for the other members"
        #: After a stop: why the archive may lack the last changes.
        self.unarchived = ""
        #: The member's node; None before the data directory is open, and from the beginning of a
        #: stop.
        self.node: Node | None = None
        self.maintenance: MaintenanceTasks | None = None
        self.guard: SplitBrainGuard | None = None
        self.endpoints: Endpoints | None = None
        self.in_process: InProcessServices | None = None
        self.services: Services
        self.listener: Listener
        self._tls: MemberTls | None = None
        self._network: PeerNetwork | None = None
        # The three stages of a stop: take no new work, let calls finish, close.
        self._refusing = contextlib.ExitStack()
        self._draining: list[Callable[[float], Awaitable[None]]] = []
        self._closing = contextlib.AsyncExitStack()

    async def start(self) -> None:
        """Run the phases of a start; raises what `Server.start` lists."""
        config = self._config
        _warn_of_large_requests(config)
        warn_of_fallbacks()
        # Begin with the steps that can reject the configuration, so that a mistake in it leaves no
        # new store behind.
        archive = open_archive(config)
        self._tls = None if config.needs_no_tls else _member_tls(config, self.directory)
        tokens = _tokens(config)
        storage, names = await self._open_storage(archive)
        self.node = node = self._make_node(storage, tokens, names)
        self.fail = node.failed
        self.maintenance = maintenance = MaintenanceTasks(node, config, self._tls, archive)
        unattended = None
        if self._unattended:
            unattended = UnattendedTasks(self._unattended, node, storage.wal, maintenance.space)
            self._refusing.callback(unattended.stop)
        self._make_services(node, maintenance)
        self.guard = guard = make_split_brain_guard(
            node, config, self._tls and self._tls.dialler, is_fresh=storage.fresh
        )
        self._refusing.callback(guard.stop)
        await self._listen_to_peers()
        await self._join(node, maintenance, guard)
        if unattended:
            await unattended.start()
        # Compact the history that has exceeded its retention. The daemon of `pykvd.open` skips
        # this, and compacts by itself unless open clients need that history to resume their
        # watches.
        else:
            await maintenance.resume()
        await self._listen_to_clients(node, maintenance)
        if is_v2_unprotected(node.store, node.applier.auth):
            _log.warn(V2_UNPROTECTED)
        _log.info("enabled capabilities for version", cluster_version=API_VERSION[:3])
        _log.info("ready to serve client requests")

    async def stop(self, grace: float | None) -> None:
        """Hand leadership over, let calls finish for `grace` seconds, and close."""
        node, self.node = self.node, None
        if node and self.in_process:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LAST_PROGRESS_S):
                    await self.services.watch.report_progress()
        self._refusing.close()
        if node:
            await node.leader.resign()
            seconds = node.local.config.request_timeout if grace is None else grace
            await asyncio.gather(*(drain(seconds) for drain in self._draining))
            if self.maintenance:
                self.unarchived = await self.maintenance.finish()
            with contextlib.suppress(asyncio.CancelledError):
                await node.stop()
        await self._closing.aclose()

    async def kill(self) -> None:
        """Close the member as in a crash, without announcing or finishing anything."""
        node, self.node = self.node, None
        self._refusing.close()
        if self.maintenance:
            self.maintenance.abandon()
        await self._closing.aclose()
        if node:
            node.close()

    # The following methods are the phases of a start.

    async def _open_storage(self, archive: Archive | None) -> tuple[Storage, Mapping[str, str]]:
        """Open the storage, bootstrapping if it is empty; also returns member names it learnt."""
        config = self._config
        loop = asyncio.get_running_loop()
        if not (has_data(config) or config.socket_reuse_port):
            # Check that the ports are free before bootstrapping, so that a failed start leaves
            # neither a directory nor a registration for discovery.
            check_free((*config.listen_peer_urls, *config.listen_client_urls))
        dialler = self._tls and self._tls.dialler
        member = self.directory.member

        async def check_founding(cluster_ids: set[int]) -> None:
            if archive:
                from pykvd.server.forming.lost_data import check_archive  # noqa: PLC0415

                await check_archive(archive, cluster_ids, config, self._note_wait)
                self._note_wait("its start")

        bootstrap = await bootstrap_member(
            config, dialler, self._answering, self._note_wait, member, check_founding
        )
        if bootstrap and len(bootstrap.members) == 1:
            await check_founding(
                {bootstrap.identity.cluster_id, cluster_id([bootstrap.identity.member_id])}
            )
        pinned_paths.verify(member.parent)

        def failed(error: BaseException) -> None:
            loop.call_soon_threadsafe(self._on_failure, error)

        storage = open_storage(
            member.parent,
            self.directory.wal,
            bootstrap=bootstrap,
            sync=not config.unsafe_no_fsync,
            post=loop.call_soon_threadsafe,
            on_failure=failed,
        )
        report_opened(storage, config)
        if config.force_new_cluster and not storage.fresh:
            _force_new_cluster(storage, config)
        return storage, bootstrap.names if bootstrap else {}

    def _make_node(self, storage: Storage, tokens: Tokens, names: Mapping[str, str]) -> Node:
        """Create the member's `Node` from the opened storage. Raises DamagedError."""
        alone = storage.conf_state.members() == (storage.identity.member_id,)
        has_peers = bool(self._config.listen_peer_urls) or not alone
        tokens.bind(storage.identity.cluster_id)
        try:
            with reading(storage.scratch / layout.STORE):
                return Node(
                    node_config(self._config, names),
                    storage,
                    make_network=self._make_network if has_peers else None,
                    on_failure=self._on_failure,
                    on_removed=self._report_removal,
                    tokens=tokens,
                )
        except BaseException as error:
            storage.close()
            if isinstance(error, InvariantError):
                raise DamagedError(f"the log contradicts itself: {error}") from error
            raise

    def _make_services(self, node: Node, maintenance: MaintenanceTasks) -> None:
        """Make the gRPC services, the HTTP endpoints and the clients' listener, still unbound."""
        config = self._config
        self._refusing.callback(maintenance.stop)
        self._closing.push_async_callback(maintenance.send_last_spans)
        self.services = services = maintenance.traced(
            make_services(node, config, node.local.directory, maintenance.space, self._budget)
        )
        self._refusing.callback(services.stop)
        if _listens(config):
            from pykvd.api.http import Endpoints  # noqa: PLC0415

            self.endpoints = Endpoints(node, services, config, maintenance.metrics, self._budget)
            self._add(self.endpoints)
        self.listener = Listener(
            unary=services.unary,
            streams=services.streams,
            limits=client_limits(config),
            http=self._clients_http(),
            timed=config.metrics == "extensive",
            budget=self._budget,
            overdue=services.overdue,
            scheduler=node.scheduler,
        )
        self._add(self.listener)
        maintenance.metrics.clients.append(self.listener.counters)

    async def _listen_to_peers(self) -> None:
        network = self._network
        endpoints = self.endpoints
        if not (network and endpoints):
            return
        listener = Listener(
            unary=network.unary(),
            streams=network.streams(),
            limits=network.limits.listener(),
            http=endpoints.peers,
            budget=self._budget,
        )
        self._closing.push_async_callback(listener.close)
        # Register the peer network's close a second time, so that it runs before the peer
        # listener's close. Peers are then told why the connection ends, instead of seeing it cut.
        self._closing.push_async_callback(network.close)
        for url in self._config.listen_peer_urls:
            await listen(self._config, listener, [url], self._tls and self._tls.peers)
            _log.info("serving peer traffic", address=url)

    async def _join(
        self, node: Node, maintenance: MaintenanceTasks, guard: SplitBrainGuard
    ) -> None:
        """Check the data and catch up with the cluster, while already serving health probes."""
        if self.endpoints:
            await self.endpoints.listen_early(self._listen_for_clients)
        await guard.confirm()
        await maintenance.prepare()
        guard.start()
        await node.start()
        # Switch the write-ahead log to a newer format, if one is due, before serving. Later, the
        # tests of a program that embeds the server may have replaced the file system with a fake.
        await node.update_log_format()
        if self._network:
            await self._network.caught_up()
        await maintenance.start()
        if self.endpoints:
            await self.endpoints.start()

    async def _listen_to_clients(self, node: Node, maintenance: MaintenanceTasks) -> None:
        workers = self._make_workers(node, maintenance)
        for urls in by_address(self._config.listen_client_urls):
            if workers and not urls[0].is_unix:
                self.addresses.append(workers.listen(urls))
            else:
                self.addresses += await self._listen_for_clients(self.listener, urls)
            for url in urls:
                how = "securely" if url.is_secure else "insecurely; this is strongly discouraged!"
                _log.info(f"serving client traffic {how}", address=url)
        if workers:
            await workers.start()
        if self.endpoints:
            await self.endpoints.listen(self._listen_for_clients)
        self.in_process = InProcessServices(
            self.services, max_message_bytes=message_bytes(self._config.max_request_bytes)
        )
        self._refusing.callback(self.in_process.close)
        self._closing.push_async_callback(_refuse_posts, self.in_process)

    # The following methods are helpers for the phases of a start.

    def _add(self, part: Listener | Endpoints | Workers) -> None:
        """Register a part that serves clients, so that a stop drains and closes it."""
        self._draining.append(part.drain)
        self._closing.push_async_callback(part.close)

    def _note_wait(self, text: str) -> None:
        self.waiting_for = text

    @contextlib.asynccontextmanager
    async def _answering(
        self, unary: Mapping[str, UnaryHandler], streams: Mapping[str, StreamHandler]
    ) -> AsyncIterator[None]:
        """Serve calls of other members on the peer port, before this member has data."""
        from pykvd.cluster.peer import PeerLimits  # noqa: PLC0415

        limits = PeerLimits().listener()
        listener = Listener(unary=unary, streams=streams, limits=limits, budget=self._budget)
        try:
            for url in self._config.listen_peer_urls:
                await listen(self._config, listener, [url], self._tls and self._tls.peers)
            yield
            await listener.drain(1.0)
        finally:
            await listener.close()

    def _report_removal(self) -> None:
        is_connected = self.node and (self.node.local.leader or self.node.local.removed)
        replaced = self.node and self.node.event_log.replaced
        text = f"{REMOVED}; {replaced}" if replaced else REMOVED
        self._on_failure((RemovedWhileConnectedError if is_connected else RemovedError)(text))

    def _make_network(self, handler: PeerEvents) -> PeerNetwork:
        from pykvd.cluster.peer import PeerLimits, PeerNetwork  # noqa: PLC0415

        local = handler.local
        # A lost peer connection starts an election, so keepalives must not close a silent
        # connection before the election timeout.
        timeout = max(PeerLimits().keepalive_timeout, local.config.election_timeout)
        self._network = (self._network_type or PeerNetwork)(
            member_id=local.member_id,
            cluster_id=local.cluster_id,
            handler=handler,
            scratch=local.directory / layout.INCOMING,
            limits=PeerLimits(max_connections=connections(is_peer=True), keepalive_timeout=timeout),
            tls=(self._tls or _member_tls(self._config, self.directory)).dialler,
            token=self._config.initial_cluster_token,
        )
        self._closing.push_async_callback(self._network.close)
        return self._network

    def _make_workers(self, node: Node, maintenance: MaintenanceTasks) -> Workers | None:
        if not self._workers_type:
            return None
        from pykvd.server.workers.processes import MemberParts  # noqa: PLC0415

        parts = MemberParts(
            local=node.local,
            applier=node.applier,
            reads=node.reads,
            listener=self.listener,
            services=self.services,
            http=self._clients_http(),
            tls=self._tls and self._tls.clients,
            counters=maintenance.metrics.clients,
            pids=maintenance.metrics.worker_pids,
            tls_files=maintenance.metrics.worker_tls_files,
        )
        workers = self._workers_type(self._config, parts)
        self._add(workers)
        return workers

    def _clients_http(self) -> Http | None:
        """Return the HTTP server for the gRPC addresses; None if HTTP has its own addresses."""
        if self.endpoints and not self._config.listen_client_http_urls:
            return self.endpoints.clients
        return None

    async def _listen_for_clients(
        self, listener: Listener, urls: list[URL]
    ) -> list[tuple[str, int]]:
        # Check that the data directory has not been moved: a unix socket inside it is bound by its
        # path, which would then lead elsewhere.
        pinned_paths.verify(self.directory.member.parent)
        return await listen(self._config, listener, urls, self._tls and self._tls.clients)


async def _refuse_posts(in_process: InProcessServices) -> None:
    in_process.refuse_posts()
    await asyncio.sleep(0)  # runs the calls that other threads posted before


def _listens(config: Config) -> bool:
    return bool(
        config.listen_client_urls
        or config.listen_client_http_urls
        or config.listen_metrics_urls
        or config.listen_peer_urls
    )


def _warn_of_large_requests(config: Config) -> None:
    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES:
        _log.warn(
            "exceeded recommended request limit",
            max_request_bytes=config.max_request_bytes,
            recommended_request_bytes=RECOMMENDED_REQUEST_BYTES,
        )


def _tokens(config: Config) -> Tokens:
    try:
        return make_tokens(
            config.auth_token, config.auth_token_ttl, asyncio.get_running_loop().time
        )
    except InvalidAuthOptionsError as error:
        raise ConfigError(str(error)) from None


def _member_tls(config: Config, directory: Directory) -> MemberTls:
    from pykvd.net.tls.configured import member_tls  # noqa: PLC0415

    return member_tls(config, directory.member.parent)


def _force_new_cluster(storage: Storage, config: Config) -> None:
    _log.warn("forcing restart member", local_member_id=f"{storage.identity.member_id:x}")
    try:
        identity = random_identity(THIS_MACHINE.rng)
        expel_others(storage, identity, THIS_MACHINE.time_ns(), holds_level=config.hold_level)
    except RemovedMemberError as error:
        storage.close()
        raise BootstrapError(str(error)) from None


def node_config(config: Config, names: Mapping[str, str]) -> NodeConfig:
    """Build the node's configuration; `names` are the members' names by peer URL, if known."""
    return NodeConfig(
        name=config.name,
        client_urls=tuple(str(url) for url in config.advertise_client_urls),
        heartbeat_interval=config.heartbeat_interval / 1000,
        election_timeout=config.election_timeout / 1000,
        pre_vote=config.pre_vote,
        max_request_bytes=config.max_request_bytes,
        snapshot_count=config.snapshot_count,
        batch_interval=config.backend_batch_interval or BATCH_INTERVAL_S,
        max_batch_interval=config.backend_batch_interval or MAX_BATCH_INTERVAL_S,
        batch_limit=config.backend_batch_limit,
        snapshot_catchup=config.snapshot_catchup_entries,
        max_learners=config.max_learners,
        strict_reconfig=config.strict_reconfig_check,
        hold_level=config.hold_level,
        compaction_batch=config.compaction_batch_limit,
        compaction_pause=config.compaction_sleep_interval,
        leader_priority=config.leader_priority,
        quota_bytes=config.quota_backend_bytes,
        slow_apply=config.warning_apply_duration,
        slow_request=config.warning_unary_request_duration,
        audit_writes=config.audit_log == "writes",
        expected_names={
            **{str(url): name for name, urls in config.initial_members.items() for url in urls},
            **names,
        },
    )
