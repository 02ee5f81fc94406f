"""A whole server inside an event loop: storage, node, services, listeners."""

from __future__ import annotations

import asyncio
import contextlib
import warnings
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Self

from pykvd.api.in_process import InProcessServices
from pykvd.api.services import Services, make_services
from pykvd.auth.options import InvalidAuthOptionsError, make_tokens
from pykvd.config import Config, ConfigError
from pykvd.config.sizes import RECOMMENDED_REQUEST_BYTES, json_bytes, message_bytes
from pykvd.damage import DamagedError
from pykvd.datadir.storage import Storage, open_storage, reading
from pykvd.listening import by_address, check_free, listen_error
from pykvd.logs import get_logger
from pykvd.node.config import NodeConfig
from pykvd.node.disaster import RemovedMemberError, expel_others
from pykvd.node.feature_level import random_identity
from pykvd.node.machine import THIS_MACHINE
from pykvd.node.node import Node
from pykvd.raft import InvariantError
from pykvd.server.background import Upkeep, open_archive
from pykvd.server.descriptors import connections
from pykvd.server.founding import BootstrapError, confirm_new, directory_of, found_member, has_data
from pykvd.server.machine_memory import usable_memory
from pykvd.server.opening import report_opened
from pykvd.server.place import EmbeddedSettings, PathLike
from pykvd.shield import shield
from pykvd.transport import Limits
from pykvd.transport import Server as Listener
from pykvd.transport.budget import MemoryBudget
from pykvd.version import API_VERSION

# HTTP, TLS and the links to other members are imported where they are used: a server without them
# starts sooner.
if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping, Sequence
    from types import EllipsisType

    from pykvd.auth.tokens import Tokens
    from pykvd.client import AsyncClient
    from pykvd.cluster.membership import Member
    from pykvd.config.urls import URL
    from pykvd.endpoints import Endpoints
    from pykvd.metrics import Metrics
    from pykvd.peer import PeerNetwork
    from pykvd.tls import TlsServer
    from pykvd.tls.configured import MemberTls
    from pykvd.transport import Http, StreamHandler, UnaryHandler
    from pykvd.workers.processes import Workers

_log = get_logger("server")


#: The error of a removed member, in etcd's words.
#: The default of --connection-memory-bytes is this part of the memory.
MEMORY_SHARE = 4
REMOVED = (
    "the member has been permanently removed from the cluster; "
    "the data-dir used by this member must be removed"
)


class RemovedError(Exception):
    """The member was removed from its cluster while it ran."""


class Server:
    """One member with its listeners, on the running event loop.

    Use `async with`, or `start` and `stop` any number of times and finally `close`. Without a
    `config` it is a lone member that listens on a free loopback port, with a temporary directory;
    `data_dir` and `port` override that, or the values in `config` (`pykvd.server.place`).
    """

    def __init__(
        self,
        config: Config | None = None,
        *,
        data_dir: PathLike | None = None,
        port: int | EllipsisType | None = ...,
    ) -> None:
        self._place = EmbeddedSettings(config, data_dir, port)
        self.config = self._place.config
        self.addresses: list[tuple[str, int]] = []
        #: The entry for calls from this process, while the server runs.
        self.in_process: InProcessServices | None = None
        #: The class of the network between the members; `PeerNetwork` if it is None.
        self.network_type: Callable[..., PeerNetwork] | None = None
        #: Makes the processes of --workers. In a program there are none: it may not expect any.
        self.workers_type: type[Workers] | None = None
        self._workers: Workers | None = None
        self._budget = MemoryBudget(
            self.config.connection_memory_bytes or usable_memory() // MEMORY_SHARE
        )
        self._node: Node | None = None
        self._listener: Listener | None = None
        self._peer_listener: Listener | None = None
        self._network: PeerNetwork | None = None
        self._services: Services | None = None
        self._endpoints: Endpoints | None = None
        self._upkeep: Upkeep | None = None
        #: The metrics of the running server, for the endpoints that serve them.
        self.metrics: Metrics | None = None
        self._tls: MemberTls | None = None
        self._failure: BaseException | None = None
        self._ended = asyncio.Event()
        self._waiting_for = "looking for the other members"

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def endpoint(self) -> str:
        """The address for clients, `host:port` or `unix:path`. Raises RuntimeError without one."""
        if self.addresses:
            host, port = self.addresses[0]
            return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        if self.in_process and self.config.listen_client_urls:
            return f"unix:{self.config.listen_client_urls[0].socket_path}"
        raise RuntimeError("the server has no endpoint: it is not running or has no port")

    @property
    def host(self) -> str:
        """The host part of `endpoint`. Raises RuntimeError if no TCP port is open."""
        return self._address()[0]

    @property
    def port(self) -> int:
        """The port of `endpoint`. Raises RuntimeError if no TCP port is open."""
        return self._address()[1]

    def _address(self) -> tuple[str, int]:
        if not self.addresses:
            raise RuntimeError("the server has no port: it is not running or was given none")
        return self.addresses[0]

    @property
    def door(self) -> InProcessServices | None:
        """Deprecated: the name of `in_process` in 0.1.0."""
        warnings.warn("door is deprecated: use in_process", DeprecationWarning, stacklevel=2)
        return self.in_process

    @property
    def closed(self) -> bool:
        """Whether `close` was called: the server cannot start again."""
        return self._place.closed

    @property
    def leader_id(self) -> int:
        """The id of the leader that this member knows; 0 if none, or if it is not running."""
        return self._node.leader if self._node else 0

    @property
    def damage(self) -> DamagedError | None:
        """Corruption that the running member knows of, and continues with."""
        text = self._node.corruption if self._node else ""
        return DamagedError(text) if text else None

    @property
    def waiting_for(self) -> str:
        """What a start that has not finished is waiting for."""
        node = self._node
        if node is None:
            return self._waiting_for
        return "catching up with the leader" if node.leader else node.story.leaderless(node.network)

    def _note_wait(self, text: str) -> None:
        self._waiting_for = text

    def campaign(self) -> None:
        """Start an election now if this member knows no leader and no election is in progress."""
        if self._node:
            self._node.campaign()

    def client(self) -> AsyncClient:
        """A client in this process and on this loop: no socket, the same checks."""
        from pykvd.client import AsyncClient  # noqa: PLC0415 - servers run without it
        from pykvd.server.loop_transport import LoopTransport  # noqa: PLC0415

        return AsyncClient(transport=LoopTransport(self))

    async def start(self) -> None:
        """Open the data directory, become ready, then listen.

        Raises ConfigError, DataDirLocked, DamagedError (the log, the store or both cannot be
        trusted), NewerFormatError, BootstrapError, RpcError (no member to join answers), TlsError,
        OSError.
        """
        if self._node or self.closed:
            raise RuntimeError(f"the server {'is closed' if self.closed else 'runs already'}")
        self.config.validate()
        loop = asyncio.get_running_loop()
        try:
            await self._start(loop)
        except DamagedError as error:
            await self._clean_up()
            _advise(self.config, error)
            raise
        except BaseException:
            await self._clean_up()
            raise

    async def _clean_up(self) -> None:
        """Stop completely, even if the start is cancelled: the directory must be released."""
        stopping = asyncio.ensure_future(self.stop())
        while not stopping.done():
            with contextlib.suppress(asyncio.CancelledError):
                await shield(stopping)
        stopping.result()

    async def _start(self, loop: asyncio.AbstractEventLoop) -> None:
        config = self.config
        if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES:
            _log.warn(
                "exceeded recommended request limit",
                max_request_bytes=config.max_request_bytes,
                recommended_request_bytes=RECOMMENDED_REQUEST_BYTES,
            )
        archive = open_archive(config)
        self._tls = None if config.needs_no_tls else _member_tls(config)
        clients_tls = self._tls.clients if self._tls else None
        tokens = _tokens(config, loop)
        if not (has_data(config) or config.socket_reuse_port):
            # A failed start must not leave a directory that looks founded, nor a registration at a
            # discovery service.
            check_free((*config.listen_peer_urls, *config.listen_client_urls))
        dialler = self._tls.dialler if self._tls else None
        founding = await found_member(config, dialler, self._answering, self._note_wait)
        storage = open_storage(
            Path(config.data_dir),
            directory_of(config).wal,
            founding=founding,
            sync=not config.unsafe_no_fsync,
            post=loop.call_soon_threadsafe,
            on_failure=lambda error: _call(loop, self._failed, error),
        )
        report_opened(storage, config)
        if config.force_new_cluster:
            _force_new_cluster(storage)
        self._node = node = self._make_node(storage, tokens, founding.names if founding else {})
        self._upkeep = Upkeep(node, config, dialler, archive)
        services = make_services(node, config, storage.scratch, self._upkeep.quota)
        self._services = self._upkeep.traced(services)
        self.metrics = self._upkeep.metrics
        self._endpoints = self._make_endpoints(node, self._services)
        self._listener = self._make_listener(self._services)
        self.metrics.clients.append(self._listener.counters)
        await self._listen_to_peers()
        if self._endpoints:
            await self._endpoints.listen_early(partial(self._listen, tls=clients_tls))
        if len(storage.conf_state.members()) > 1:
            await confirm_new(storage, self._tls.dialler if self._tls else None)
        await self._upkeep.prepare()
        await node.start()
        if self._network:
            await self._network.caught_up()
        self._upkeep.start()
        if self._endpoints:
            await self._endpoints.start()
        if self.workers_type:
            self._workers = self._make_workers(self.workers_type, clients_tls)
        for urls in by_address(config.listen_client_urls):
            if self._workers and not urls[0].is_unix:
                self.addresses.append(self._workers.listen(urls))
            else:
                self.addresses += await self._listen(self._listener, urls, clients_tls)
            for url in urls:
                how = "securely" if url.is_secure else "insecurely; this is strongly discouraged!"
                _log.info(f"serving client traffic {how}", address=url)
        if self._workers:
            await self._workers.start()
        if self._endpoints:
            await self._endpoints.listen(partial(self._listen, tls=clients_tls))
        self.in_process = InProcessServices(
            self._services, max_message_bytes=message_bytes(config.max_request_bytes)
        )
        _log.info("enabled capabilities for version", cluster_version=API_VERSION[:3])
        _log.info("ready to serve client requests")

    @contextlib.asynccontextmanager
    async def _answering(
        self, unary: Mapping[str, UnaryHandler], streams: Mapping[str, StreamHandler]
    ) -> AsyncIterator[None]:
        """Answer other members on the peer port before this one has data."""
        from pykvd.peer import PeerLimits  # noqa: PLC0415

        limits = PeerLimits().listener()
        listener = Listener(unary=unary, streams=streams, limits=limits, budget=self._budget)
        try:
            for url in self.config.listen_peer_urls:
                await self._listen(listener, [url], self._tls.peers if self._tls else None)
            yield
            await listener.drain(1.0)
        finally:
            await listener.close()

    def _make_node(self, storage: Storage, tokens: Tokens, names: Mapping[str, str]) -> Node:
        """Make the node, which reads the store's small tables. Raises DamagedError."""
        try:
            with reading(storage.scratch / "db"):
                return Node(
                    _node_config(self.config, names),
                    storage,
                    make_network=self._network_maker(storage),
                    on_failure=self._failed,
                    on_removed=lambda: self._failed(RemovedError(REMOVED)),
                    tokens=tokens,
                )
        except BaseException as error:
            storage.close()
            if isinstance(error, InvariantError):
                raise DamagedError(f"the log contradicts itself: {error}") from error
            raise

    def _network_maker(self, storage: Storage) -> Callable[[Node], PeerNetwork] | None:
        alone = storage.conf_state.members() == (storage.identity.member_id,)
        if alone and not self.config.listen_peer_urls:
            return None
        from pykvd.peer import PeerLimits, PeerNetwork  # noqa: PLC0415

        def make(node: Node) -> PeerNetwork:
            self._network = (self.network_type or PeerNetwork)(
                member_id=storage.identity.member_id,
                cluster_id=storage.identity.cluster_id,
                handler=node,
                scratch=storage.scratch / "incoming",
                limits=PeerLimits(max_connections=connections().peers),
                tls=(self._tls or _member_tls(self.config)).dialler,
            )
            return self._network

        return make

    def _make_endpoints(self, node: Node, services: Services) -> Endpoints | None:
        config = self.config
        if not (
            config.listen_client_urls
            or config.listen_client_http_urls
            or config.listen_metrics_urls
            or config.listen_peer_urls
        ):
            return None
        from pykvd.endpoints import Endpoints  # noqa: PLC0415

        assert self.metrics
        return Endpoints(node, services, config, self.metrics, self._budget)

    async def _listen_to_peers(self) -> None:
        network, endpoints = self._network, self._endpoints
        if not (network and endpoints):
            return
        self._peer_listener = Listener(
            unary=network.unary(),
            streams=network.streams(),
            limits=network.limits.listener(),
            http=endpoints.peers,
            budget=self._budget,
        )
        tls = self._tls.peers if self._tls else None
        for url in self.config.listen_peer_urls:
            await self._listen(self._peer_listener, [url], tls)
            _log.info("serving peer traffic", address=url)

    def _make_listener(self, services: Services) -> Listener:
        config = self.config
        limits = Limits(
            max_connections=connections().clients,
            max_message_bytes=message_bytes(config.max_request_bytes),
            max_buffered_request_bytes=max(
                Limits().max_buffered_request_bytes, json_bytes(config.max_request_bytes)
            ),
            max_concurrent_streams=config.max_concurrent_streams,
            keepalive_min_time=config.grpc_keepalive_min_time,
            keepalive_interval=config.grpc_keepalive_interval,
            keepalive_timeout=config.grpc_keepalive_timeout,
        )
        return Listener(
            unary=services.unary,
            streams=services.streams,
            limits=limits,
            http=self._clients_http(),
            timed=config.metrics == "extensive",
            budget=self._budget,
            overdue=services.overdue,
        )

    def _clients_http(self) -> Http | None:
        """What serves HTTP at the addresses for gRPC."""
        if self._endpoints and not self.config.listen_client_http_urls:
            return self._endpoints.clients
        return None

    def _make_workers(self, make: type[Workers], tls: TlsServer | None) -> Workers:
        from pykvd.workers.processes import Parts  # noqa: PLC0415 - few ask for them

        assert self._node
        assert self._services
        assert self._listener
        assert self.metrics
        return make(
            self.config,
            Parts(
                node=self._node,
                services=self._services,
                http=self._clients_http(),
                limits=self._listener.limits,
                tls=tls,
                memory=self._budget.limit,
                counters=self.metrics.clients,
            ),
        )

    async def _listen(
        self, listener: Listener, urls: list[URL], tls: TlsServer | None
    ) -> list[tuple[str, int]]:
        """Listen on all addresses of `urls`, which are one; returns it if it has a port."""
        url = urls[0]
        tls = tls if any(each.is_secure for each in urls) else None
        plain = not all(each.is_secure for each in urls)
        try:
            if url.is_unix:
                await listener.listen_unix(url.socket_path, tls=tls, plain=plain)
                return []
            address = await listener.listen_tcp(
                url.host,
                url.port or 0,
                reuse_port=self.config.socket_reuse_port,
                reuse_address=self.config.socket_reuse_address,
                tls=tls,
                plain=plain,
                beside=self.config.listen_urls,
            )
        except OSError as error:
            raise listen_error(url, error) from None
        return [address]

    def _failed(self, error: BaseException) -> None:
        if isinstance(error, InvariantError):
            damaged = DamagedError(f"the log does not fit what the other members have: {error}")
            _advise(self.config, damaged, self._node.membership.in_order() if self._node else ())
            error = damaged
        self._failure = self._failure or error
        self._ended.set()

    async def wait_failed(self) -> BaseException:
        """Wait until the server fails, and raise why: an error of its storage, or RemovedError."""
        await self._ended.wait()
        assert self._failure
        return self._failure

    async def leave(self) -> None:
        """Remove this member from its cluster, unless the others would lose their majority.

        Raises RpcError. Its data cannot be used afterwards; `stop` it then.
        """
        if self._upkeep:
            await self._upkeep.autopilot.leave()

    async def stop(self, grace: float | None = None) -> None:
        """Hand leadership over, drain the listeners, finish what was proposed, close.

        `grace` is how many seconds the calls of clients may take to end, by default as long as a
        request may take. `start` may follow.
        """
        node, self._node = self._node, None
        self._stop_services()
        if node:
            await node.hand_over()
            await self._drain(node.config.request_timeout if grace is None else grace)
            if self._upkeep:
                await self._upkeep.finish()
            with contextlib.suppress(asyncio.CancelledError):
                await node.stop()
        await self._hang_up()

    async def _drain(self, seconds: float) -> None:
        draining = (
            each.drain(seconds) for each in (self._workers, self._listener, self._endpoints) if each
        )
        await asyncio.gather(*draining)

    async def kill(self) -> None:
        """Stop as in a crash: nothing is announced or finished, the directory stays as it is."""
        node, self._node = self._node, None
        self._stop_services()
        if self._upkeep:
            self._upkeep.abandon()
        if self._listener and node:
            await self._listener.close()
        await self._hang_up()
        if node:
            node.close()

    async def close(self) -> None:
        """Stop for good, and remove the directory if it was a temporary one."""
        await self.stop()
        self.vacate()

    def vacate(self) -> None:
        """Remove the directory of a stopped server if it was a temporary one; release its port."""
        self._place.close()

    def _stop_services(self) -> None:
        if self.in_process:
            self.in_process.close()
        if self._upkeep:
            self._upkeep.stop()
        if self._services:
            self._services.stop()

    async def _hang_up(self) -> None:
        if self.in_process:
            self.in_process.seal()
            await asyncio.sleep(0)  # let steps that were posted before run
        if self._workers:
            await self._workers.close()
        if self._endpoints:
            await self._endpoints.close()
        if self._network:
            await self._network.close()
        if self._peer_listener:
            await self._peer_listener.close()
        if self._upkeep:
            await self._upkeep.send_last_spans()
        self.addresses.clear()
        self.in_process = self.metrics = self._services = self._upkeep = None
        self._listener = self._peer_listener = self._network = self._endpoints = None
        self._workers = None
        # The next start may be on another event loop, where this event could not be used.
        self._failure, self._ended = None, asyncio.Event()


def _advise(config: Config, error: DamagedError, members: Sequence[Member] = ()) -> None:
    from pykvd.server.advice import advise  # noqa: PLC0415 - sound members start without

    advise(config, error, members)


def _tokens(config: Config, loop: asyncio.AbstractEventLoop) -> Tokens:
    try:
        return make_tokens(config.auth_token, config.auth_token_ttl, loop.time)
    except InvalidAuthOptionsError as error:
        raise ConfigError(str(error)) from None


def _member_tls(config: Config) -> MemberTls:
    from pykvd.tls.configured import member_tls  # noqa: PLC0415

    return member_tls(config)


def _call(
    loop: asyncio.AbstractEventLoop, work: Callable[[BaseException], None], error: BaseException
) -> None:
    """Run work on the loop, from another thread."""
    loop.call_soon_threadsafe(work, error)


def _force_new_cluster(storage: Storage) -> None:
    _log.warn("forcing restart member", local_member_id=f"{storage.identity.member_id:x}")
    try:
        expel_others(storage, random_identity(THIS_MACHINE.rng))
    except RemovedMemberError as error:
        storage.close()
        raise BootstrapError(str(error)) from None


def _node_config(config: Config, names: Mapping[str, str]) -> NodeConfig:
    return NodeConfig(
        name=config.name,
        client_urls=tuple(str(url) for url in config.advertise_client_urls),
        heartbeat_interval=config.heartbeat_interval / 1000,
        election_timeout=config.election_timeout / 1000,
        pre_vote=config.pre_vote,
        max_request_bytes=config.max_request_bytes,
        snapshot_count=config.snapshot_count,
        batch_interval=config.backend_batch_interval,
        batch_limit=config.backend_batch_limit,
        snapshot_catchup=config.snapshot_catchup_entries,
        max_learners=config.max_learners,
        strict_reconfig=config.strict_reconfig_check,
        hold_level=config.hold_level,
        compaction_batch=config.compaction_batch_limit,
        compaction_pause=config.compaction_sleep_interval,
        leader_priority=config.leader_priority,
        slow_apply=config.warning_apply_duration,
        slow_request=config.warning_unary_request_duration,
        expected_names={
            **{str(url): name for name, urls in config.initial_members.items() for url in urls},
            **names,
        },
    )
