"""A whole server inside an event loop, which can be started and stopped any number of times."""

from __future__ import annotations

import asyncio
import contextlib
import os
from dataclasses import replace
from typing import TYPE_CHECKING, Self

from pykvd.cluster.autopilot.changes import PAIRING_WAIT_PERIODS
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.clocks import Duration, in_seconds
from pykvd.common.files.directories import directory_meant, refuse_cluster_folder
from pykvd.common.hints import note_hint, unarchived, with_hint
from pykvd.common.sockets.hostport import join_host_port
from pykvd.common.tasks import shield
from pykvd.config.paths import with_absolute_paths
from pykvd.server import embedding
from pykvd.server.lifecycle import Lifecycle, OnFailure
from pykvd.server.running import RunningMember
from pykvd.server.settings import EmbeddedSettings, PathLike
from pykvd.store.wal.errors import DataDirLockedError

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import EllipsisType

    from pykvd.api.metrics import Metrics
    from pykvd.api.v3.in_process import InProcessServices
    from pykvd.client import AsyncClient
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.peer import PeerNetwork
    from pykvd.common.corruption import DamagedError
    from pykvd.common.files.pinned_paths import Pins
    from pykvd.config import Config
    from pykvd.server.unattended import Unattended
    from pykvd.server.workers.processes import Workers
    from pykvd.store.datadir.directory import Directory

#: Seconds between checks of whether a learner has been promoted.
PROMOTION_INTERVAL = 0.05
STOPPED = "the server was stopped before it was ready"


class Server:
    """One member with its listeners, on the running event loop.

    Use `async with`, or `start` and `stop` any number of times and finally `close`. Without a
    `config` it is a lone member that listens on a free loopback port, with a temporary directory;
    `data_dir` and `port` override that, or the values in `config`.
    `timeout` is how many seconds a start may wait for other members; a member that has come by
    `join` also gets the time for which the leader may put off its promotion.
    """

    _embedded = True
    _pins: Pins | None = None
    _unattended: Unattended | None = None

    def __init__(
        self,
        config: Config | None = None,
        *,
        data_dir: PathLike | None = None,
        port: int | EllipsisType | None = ...,
        timeout: Duration | None = None,
    ) -> None:
        if timeout is not None:
            # Imported late, because a server runs without the client package.
            from pykvd.client.inputs.arguments import seconds  # noqa: PLC0415

            timeout = seconds("timeout", timeout)
        self.timeout = timeout
        self._settings = EmbeddedSettings(config, data_dir, port)
        self.config: Config = self._settings.config
        """The configuration that the server runs with."""
        if self._embedded:
            data_dir = directory_meant("data_dir", self.config.data_dir)
            refuse_cluster_folder(data_dir)
            self.config = with_absolute_paths(replace(self.config, data_dir=data_dir))
            embedding.warn_of_options(self.config)
        #: Replaces `PeerNetwork` as the network between the members.
        self.network_type: Callable[..., PeerNetwork] | None = None
        #: Makes the processes of --workers. Embedded servers start no subprocesses.
        self.workers_type: type[Workers] | None = None
        #: Why the server has failed since its last start, if it has.
        self.failure: BaseException | None = None
        self._life: Lifecycle | None = None
        #: Why the last stop may have left changes unarchived. Cleared once the program has been
        #: warned.
        self._unarchived = ""
        self._ended = asyncio.Event()

    def __repr__(self) -> str:
        state = "running" if self._running else "stopped"
        return f"<pykvd.Server {self.config.name!r} {state}, {self.config.data_dir}>"

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of each TCP listener for clients."""
        return self._running.addresses if self._running else []

    @property
    def in_process(self) -> InProcessServices | None:
        """The entry point for calls from this process, while the server runs."""
        running = self._running
        return running.in_process if running and not self._awaits_promotion else None

    @property
    def metrics(self) -> Metrics | None:
        """The metrics, while the server runs."""
        return (
            self._running.maintenance.metrics
            if self._running and self._running.maintenance
            else None
        )

    @property
    def _running(self) -> RunningMember | None:
        # Read the attribute only once: other threads call this while the event loop changes it.
        life = self._life
        return life.member if life else None

    @property
    def _awaits_promotion(self) -> bool:
        node = self._node
        return bool(node and node.local.is_learner and self.config.join)

    @property
    def _node(self) -> Node | None:
        running = self._running
        return running.node if running else None

    @property
    def endpoint(self) -> str:
        """The address for clients, `host:port` or `unix:path`. Raises RuntimeError without one."""
        if self.addresses:
            return join_host_port(*self.addresses[0])
        if self._running and self._running.in_process and self.config.listen_client_urls:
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
    def closed(self) -> bool:
        """Whether `close` was called: the server cannot start again."""
        return self._settings.closed

    @property
    def leader_id(self) -> int:
        """The id of the leader that this member knows; 0 if none, or if it is not running."""
        return self._node.local.leader if self._node else 0

    @property
    def damage(self) -> DamagedError | None:
        """Corruption that the member has detected and keeps running with; it serves no keys."""
        return self._life.damage if self._life else None

    @property
    def waiting_for(self) -> str:
        """What a start that has not finished is waiting for."""
        node = self._node
        if node is None:
            return self._running.waiting_for if self._running else "its start"
        if not node.local.leader:
            return node.event_log.leaderless(node.peers.network)
        return "waiting to be promoted" if self._awaits_promotion else "catching up with the leader"

    def campaign(self) -> None:
        """Start an election now if this member knows no leader and no election is in progress."""
        if self._node:
            self._node.ticker.campaign()

    def client(self) -> AsyncClient:
        """A client in this process and on this loop: no socket, the same checks."""
        # Imported late, because a server runs without the client package.
        from pykvd.client import AsyncClient  # noqa: PLC0415
        from pykvd.client.inputs import arguments  # noqa: PLC0415
        from pykvd.server.loop_transport import LoopTransport  # noqa: PLC0415

        limit = arguments.request_limit(self.config.max_request_bytes)
        return AsyncClient(transport=LoopTransport(self), max_request_bytes=limit)

    async def start(self, *, as_learner: bool = False) -> None:
        """Start the server, and wait until it serves calls, or with `as_learner` until it listens.

        The server opens its data directory, catches up, and listens. Unless `as_learner` is set,
        this then calls `wait_ready`.

        Raises ConfigError, DataDirLockedError, DamagedError (the log, the store or both cannot be
        trusted), NewerFormatError, BootstrapError, RemovedError, RpcError (no member to join
        responds), TlsError, OSError, TimeoutError, and RuntimeError if it is stopped meanwhile.
        """
        if self._life or self.closed:
            raise RuntimeError(f"the server {'is closed' if self.closed else 'runs already'}")
        embedding.check_threads()
        embedding.warn_of_frozen_loop()
        self.config.validate()
        self.failure = None
        self._life = life = Lifecycle(self.config, self._make_member, self._failed, self._pins)
        limit = asyncio.timeout(self.timeout)
        allowed = self.timeout or 0.0
        try:
            async with limit:
                await asyncio.wait((life.up, life.task), return_when=asyncio.FIRST_COMPLETED)
                if self._awaits_promotion and (deadline := limit.when()):
                    # The leader may delay a learner's promotion to promote it together with a
                    # second learner, so extend this start's timeout by the longest such delay.
                    delay = (PAIRING_WAIT_PERIODS + 1) * self.config.stabilization_time
                    limit.reschedule(deadline + delay)
                    allowed += delay
                if not (as_learner and life.up.done()):
                    await self.wait_ready()
        except BaseException as error:
            if self._embedded and isinstance(error, DataDirLockedError):
                error.args = (f"{error}; to share it, {embedding.USE_OPEN}",)
            if self._embedded:
                embedding.add_advice(error)
            late = self.waiting_for if limit.expired() else ""
            was_reached = self._node and self._node.local.leader_changes
            # Stop completely, even if the start is cancelled: the directory must be released.
            while not life.end(None).done():
                with contextlib.suppress(asyncio.CancelledError):
                    await self.stop()
            if late:
                text = f"the server is not serving after {allowed:g} s: {late}"
                raise TimeoutError(text if was_reached else with_hint(text)) from None
            note_hint(error)
            raise

    async def wait_ready(self) -> None:
        """Wait until calls work: a member that came by `join` refuses them until it is promoted.

        Raises the error that ends the server meanwhile, or RuntimeError if it is stopped.
        """
        life = self._life
        while life and not life.task.done():
            if life.serving and not self._awaits_promotion:
                return
            events = (life.task,) if life.up.done() else (life.task, life.up)
            await asyncio.wait(
                events, timeout=PROMOTION_INTERVAL, return_when=asyncio.FIRST_COMPLETED
            )
        raise life.task.result() if life and not life.task.cancelled() else RuntimeError(STOPPED)

    def _make_member(
        self, config: Config, directory: Directory, on_failure: OnFailure
    ) -> RunningMember:
        return RunningMember(
            config, directory, on_failure, self.network_type, self.workers_type, self._unattended
        )

    def _failed(self, error: BaseException) -> None:
        self.failure = error
        self._ended.set()

    async def wait_failed(self) -> BaseException:
        """Wait until the server fails, and return why: an error of its storage, or RemovedError."""
        await self._ended.wait()
        assert self.failure
        return self.failure

    async def leave(self) -> None:
        """Remove this member from its cluster, unless the others would lose their majority.

        Raises RpcError. Its data cannot be used afterwards; `stop` it then.
        """
        if self._life:
            await self._life.leave()

    async def stop(self, grace: Duration | None = None) -> None:
        """Stop gracefully: transfer leadership, let calls and proposals finish, and close.

        `grace` is how many seconds the calls of clients may take to end, by default as long as a
        request may take. `start` may follow. Gives a RuntimeWarning if the archive at `backup_to`
        may lack the last changes.
        """
        await self._stop(grace)
        if self._embedded:
            self._warn_of_unarchived()

    async def _stop(self, grace: Duration | None) -> None:
        await self._end(None if grace is None else in_seconds(grace), kill=False)

    def _warn_of_unarchived(self) -> None:
        reason, self._unarchived = self._unarchived, ""
        if reason:
            warn_caller(unarchived(self.config.data_dir, reason), may_raise=False)

    async def kill(self) -> None:
        """Stop as in a crash: nothing is announced or finished, the directory stays as it is."""
        await self._end(0, kill=True)

    async def _end(self, grace: float | None, *, kill: bool) -> None:
        if (life := self._life) and life.pid == os.getpid():
            ending = life.end(grace, kill=kill)
            ending.add_done_callback(lambda _: self._forget(life))
            await shield(ending)

    def _forget(self, life: Lifecycle) -> None:
        if self._life is life:
            self._unarchived = life.member.unarchived
            # Make a new event: the next start may be on another event loop, where the old one could
            # not be used.
            self._life = None
            self._ended = asyncio.Event()

    async def close(self) -> None:
        """Stop for good, and remove the directory if it was a temporary one."""
        await self.stop()
        self.vacate()

    def vacate(self) -> None:
        """Remove the directory of a stopped server if it was a temporary one; release its port."""
        self._settings.close()
