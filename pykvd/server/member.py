"""A whole server inside an event loop, which can be started and stopped any number of times."""

from __future__ import annotations

import asyncio
import contextlib
import warnings
from typing import TYPE_CHECKING, Self

from pykvd.common.corruption import DamagedError
from pykvd.common.hostport import join_host_port
from pykvd.common.shield import shield
from pykvd.raft import InvariantError
from pykvd.server.running import RunningMember
from pykvd.server.settings import EmbeddedSettings, PathLike

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import EllipsisType

    from pykvd.api.metrics import Metrics
    from pykvd.api.v3.in_process import InProcessServices
    from pykvd.client import AsyncClient
    from pykvd.cluster.node.node import Node
    from pykvd.cluster.peer import PeerNetwork
    from pykvd.config import Config
    from pykvd.server.workers.processes import Workers
    from pykvd.store.membership import Member


class Server:
    """One member with its listeners, on the running event loop.

    Use `async with`, or `start` and `stop` any number of times and finally `close`. Without a
    `config` it is a lone member that listens on a free loopback port, with a temporary directory;
    `data_dir` and `port` override that, or the values in `config` (`pykvd.server.settings`).
    """

    def __init__(
        self,
        config: Config | None = None,
        *,
        data_dir: PathLike | None = None,
        port: int | EllipsisType | None = ...,
    ) -> None:
        self._settings = EmbeddedSettings(config, data_dir, port)
        self.config = self._settings.config
        #: Replaces `PeerNetwork` as the network between the members.
        self.network_type: Callable[..., PeerNetwork] | None = None
        #: Makes the processes of --workers. Embedded servers start no subprocesses.
        self.workers_type: type[Workers] | None = None
        self._running: RunningMember | None = None
        self._failure: BaseException | None = None
        self._ended = asyncio.Event()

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
        return self._running.in_process if self._running else None

    @property
    def metrics(self) -> Metrics | None:
        """The metrics, while the server runs."""
        return (
            self._running.maintenance.metrics
            if self._running and self._running.maintenance
            else None
        )

    @property
    def _node(self) -> Node | None:
        return self._running.node if self._running else None

    @property
    def endpoint(self) -> str:
        """The address for clients, `host:port` or `unix:path`. Raises RuntimeError without one."""
        if self.addresses:
            return join_host_port(*self.addresses[0])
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
        return self._settings.closed

    @property
    def leader_id(self) -> int:
        """The id of the leader that this member knows; 0 if none, or if it is not running."""
        return self._node.local.leader if self._node else 0

    @property
    def damage(self) -> DamagedError | None:
        """Corruption that the member has detected and keeps running with; it serves no keys."""
        text = self._node.local.corruption if self._node else ""
        return DamagedError(text) if text else None

    @property
    def waiting_for(self) -> str:
        """What a start that has not finished is waiting for."""
        node = self._node
        if node is None:
            return self._running.waiting_for if self._running else "its start"
        return (
            "catching up with the leader"
            if node.local.leader
            else node.event_log.leaderless(node.peers.network)
        )

    def campaign(self) -> None:
        """Start an election now if this member knows no leader and no election is in progress."""
        if self._node:
            self._node.ticker.campaign()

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
        running = RunningMember(self.config, self._failed, self.network_type, self.workers_type)
        self._running = running
        try:
            await running.start()
        except BaseException as error:
            await self._clean_up(running)
            if isinstance(error, DamagedError):
                _advise(self.config, error)
            raise
        # Set it again: a stop during the bootstrap found nothing to close and did not end the
        # start.
        self._running = running

    async def _clean_up(self, running: RunningMember) -> None:
        """Stop completely, even if the start is cancelled: the directory must be released."""
        self._running = running
        stopping = asyncio.ensure_future(self.stop())
        while not stopping.done():
            with contextlib.suppress(asyncio.CancelledError):
                await shield(stopping)
        stopping.result()

    def _failed(self, error: BaseException) -> None:
        if isinstance(error, InvariantError):
            error = DamagedError(f"the log does not fit what the other members have: {error}")
        if isinstance(error, DamagedError):
            _advise(
                self.config, error, self._node.local.membership.in_order() if self._node else ()
            )
        self._failure = self._failure or error
        self._ended.set()

    async def wait_failed(self) -> BaseException:
        """Wait until the server fails, and return why: an error of its storage, or RemovedError."""
        await self._ended.wait()
        assert self._failure
        return self._failure

    async def leave(self) -> None:
        """Remove this member from its cluster, unless the others would lose their majority.

        Raises RpcError. Its data cannot be used afterwards; `stop` it then.
        """
        if self._running and self._running.maintenance:
            await self._running.maintenance.autopilot.leave()

    async def stop(self, grace: float | None = None) -> None:
        """Hand leadership over, drain the listeners, finish what was proposed, close.

        `grace` is how many seconds the calls of clients may take to end, by default as long as a
        request may take. `start` may follow.
        """
        if running := self._running:
            await running.stop(grace)
            self._forget(running)

    async def kill(self) -> None:
        """Stop as in a crash: nothing is announced or finished, the directory stays as it is."""
        if running := self._running:
            await running.kill()
            self._forget(running)

    def _forget(self, running: RunningMember) -> None:
        if self._running is running:
            # The next start may be on another event loop, where this event could not be used.
            self._running, self._failure, self._ended = None, None, asyncio.Event()

    async def close(self) -> None:
        """Stop for good, and remove the directory if it was a temporary one."""
        await self.stop()
        self.vacate()

    def vacate(self) -> None:
        """Remove the directory of a stopped server if it was a temporary one; release its port."""
        self._settings.close()


def _advise(config: Config, error: DamagedError, members: Sequence[Member] = ()) -> None:
    from pykvd.server.advice import advise  # noqa: PLC0415 - sound members start without

    advise(config, error, members)
