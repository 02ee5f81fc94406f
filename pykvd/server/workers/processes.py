"""Starts and stops a server's worker processes, and replaces those that die."""

from __future__ import annotations

import asyncio
import pickle
import shutil
import socket
import tempfile
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.interpreter import module_command
from pykvd.common.logs import get_logger
from pykvd.common.logs.terminal import is_terminal_log_open
from pykvd.common.threads import in_thread
from pykvd.common.version import VERSION
from pykvd.config.sizes import json_bytes
from pykvd.net.listening import (
    BACKLOG,
    bind,
    bindable,
    check_free,
    if_available,
    listen_error,
    other_wildcard,
)
from pykvd.net.transport.statistics import Counters
from pykvd.server.workers import channel as kind
from pykvd.server.workers.http_relay import RelayedConnection
from pykvd.server.workers.link import WorkerLink
from pykvd.server.workers.setup import Address, Setup

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.api.v3.services import Services
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.config import Config
    from pykvd.config.urls import URL
    from pykvd.net.tls import TlsServer
    from pykvd.net.tls.loaded import LoadedFile
    from pykvd.net.transport import Http, Server
    from pykvd.store.apply.applier import Applier
    from pykvd.store.mvcc.store import Events

#: A worker that dies within this many seconds is restarted after a delay of the same length.
RESTART_S = 1.0
#: Seconds that a worker gets to exit, on top of the grace period for its calls.
LEAVE_S = 2.0

_log = get_logger("workers")


class MemberParts(NamedTuple):
    """The parts of the member that the workers serve, and its listener's settings."""

    local: LocalMember
    applier: Applier
    reads: LocalReads
    listener: Server
    services: Services
    http: Http | None
    tls: TlsServer | None
    counters: list[Counters]
    pids: set[int]
    """The process ids of the running workers, for the metrics."""
    tls_files: dict[int, list[LoadedFile]]
    """The TLS files that each running worker has loaded, by its slot, for the metrics."""


class Workers:
    """Runs the --workers processes, which listen at all TCP addresses for clients.

    Each has sockets of its own, among which the kernel spreads new connections. The main process
    keeps them open too: if a worker dies its clients lose their connections, and the main process
    takes new ones until a replacement serves.
    """

    def __init__(self, config: Config, parts: MemberParts) -> None:
        self._config = config
        self._parts = parts
        self._loop = asyncio.get_running_loop()
        self._sockets: list[list[tuple[socket.socket, Address]]] = [
            [] for _ in range(config.workers)
        ]
        self._links: dict[int, WorkerLink] = {}
        #: The main process's listeners on the sockets of workers that have died, until their
        #: replacements serve.
        self._standing_in: dict[int, list[asyncio.Server]] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._directory = ""
        self._relay_listener: asyncio.Server | None = None
        self._stopping = False

    # Starting the workers

    def listen(self, urls: Sequence[URL]) -> tuple[str, int]:
        """Bind a socket per worker to the address of `urls`, and return it. Raises OSError."""
        url = urls[0]
        if not self._config.socket_reuse_port:
            # Check first that the port is free: the workers bind with SO_REUSEPORT, which would
            # succeed even if another server has the port.
            check_free([url])
        secure = any(each.is_secure for each in urls)
        plain = not all(each.is_secure for each in urls)
        other = other_wildcard(url.host, url.port or 0, self._config.listen_urls)
        found: list[tuple[str, int]] = []
        for sockets in self._sockets:
            try:
                bound = bind(
                    bindable(url.host), found[0][1] if found else (url.port or 0), reuse_port=True
                )
            except OSError as error:
                raise listen_error(url, error) from None
            found += [one.getsockname()[:2] for one in bound]
            if other:
                with if_available(other, found[0][1]):
                    bound += bind(other, found[0][1], reuse_port=True)
            sockets += [(one, Address(one.fileno(), secure, plain)) for one in bound]
        return found[0]

    async def start(self) -> None:
        """Start the workers; returns when all serve. Raises OSError."""
        if self._parts.http:
            await self._listen_for_relays(self._parts.http)
        self._parts.applier.listeners.append(self._changed)
        self._parts.listener.scheduler.on_hold.append(self._hold)
        serving = [self._loop.create_future() for _ in self._sockets]
        for slot, ready in enumerate(serving):
            self._tasks.append(self._loop.create_task(self._keep(slot, ready)))
        await asyncio.gather(*serving)
        _log.info("workers take the clients' connections", workers=len(serving))

    def _changed(self, _revision: int, events: Events) -> None:
        for link in self._links.values():
            link.changed(events)

    def _hold(self, peer: str, held: bool) -> None:
        for link in self._links.values():
            link.channel.send(kind.HOLD, 0, held, peer.encode())

    async def _listen_for_relays(self, http: Http) -> None:
        # Only this user may enter the directory, and so reach the socket.
        self._directory = await asyncio.to_thread(tempfile.mkdtemp, prefix="pykvd-workers-")
        path = str(Path(self._directory) / "http")
        self._relay_listener = await self._loop.create_unix_server(
            lambda: RelayedConnection(http, self._parts.listener.budget.cutoffs),
            path,
            backlog=BACKLOG,
        )

    async def _keep(self, slot: int, ready: asyncio.Future[None]) -> None:
        """Keep worker number `slot` running, restarting it if it dies, until the server stops."""
        counters = Counters()
        self._parts.counters.append(counters)
        while not self._stopping:
            begun = self._loop.time()
            try:
                reason = await self._live(slot, counters, ready)
            except OSError as error:
                reason = str(error)
            if not ready.done():
                ready.set_exception(OSError(f"cannot start a worker: {reason}"))
                return
            if self._stopping:
                return
            _log.error(
                "a worker has ended, and its clients lose their connections; starting another",
                reason=reason,
            )
            # If descriptors have run out, new connections wait for the next attempt.
            with suppress(OSError):
                await self._stand_in(slot)
            if self._loop.time() - begun < RESTART_S:
                await asyncio.sleep(RESTART_S)

    async def _stand_in(self, slot: int) -> None:
        """Accept a dead worker's new connections in the main process, until it is replaced."""
        listeners = self._standing_in.setdefault(slot, [])
        parts = self._parts
        for sock, (_, secure, plain) in self._sockets[slot][len(listeners) :]:
            tls = parts.tls if secure else None
            listeners.append(await parts.listener.listen_socket(sock.dup(), tls=tls, plain=plain))

    def _serving(self, slot: int, ready: asyncio.Future[None]) -> None:
        for listener in self._standing_in.pop(slot, ()):
            self._parts.listener.stop_accepting(listener)
        if not ready.done():
            ready.set_result(None)

    async def _live(self, slot: int, counters: Counters, ready: asyncio.Future[None]) -> str:
        """Run one worker; returns how it ended. Raises OSError if it cannot be started."""
        link = self._links[slot] = WorkerLink(
            self._parts.local,
            self._parts.applier,
            self._parts.reads,
            self._parts.services,
            self._parts.listener.budget,
            counters,
            lambda: self._serving(slot, ready),
            lambda files: self._parts.tls_files.update({slot: files}),
        )
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                await self._loop.create_unix_connection(lambda: link.channel, sock=ours)
                link.channel.send(kind.SETUP, 0, 0, pickle.dumps(self._setup(slot, counters)))
                inherited = [theirs.fileno(), *(one.fileno() for one, _ in self._sockets[slot])]
                command = module_command("pykvd.server.workers", str(theirs.fileno()), VERSION)
                # Start the process without the event loop: uvloop 0.24 calls setgroups, for which
                # hardened systemd units kill the process.
                process = Popen(command, pass_fds=inherited, stdin=DEVNULL)  # noqa: ASYNC220
            self._parts.pids.add(process.pid)
            try:
                return f"process {process.pid} ended with {await in_thread(process.wait)}"
            finally:
                self._parts.pids.remove(process.pid)
                process.kill()
                await in_thread(process.wait)
        finally:
            del self._links[slot]
            link.channel.close()
            self._parts.tls_files.pop(slot, None)

    def _setup(self, slot: int, counters: Counters) -> Setup:
        config = self._config
        parts = self._parts
        log = (config.log_level, config.log_format, config.log_outputs)
        return Setup(
            log=None if is_terminal_log_open() else log,
            addresses=[address for _, address in self._sockets[slot]],
            unary=list(parts.services.unary),
            streams=list(parts.services.streams),
            overdue=parts.services.overdue,
            timed=config.metrics == "extensive",
            limits=parts.listener.limits,
            memory=parts.listener.budget.limit // len(self._sockets),
            tls=parts.tls.settings if parts.tls else None,
            http=str(Path(self._directory) / "http") if self._directory else "",
            max_body_bytes=json_bytes(config.max_request_bytes),
            counters=counters,
        )

    # Stopping the workers

    async def drain(self, seconds: float) -> None:
        """Have the workers drain their connections; calls get `seconds` to finish."""
        self._stopping = True
        for link in self._links.values():
            link.channel.send(kind.DRAIN, 0, int(seconds * 1000))
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=seconds + LEAVE_S)

    async def close(self) -> None:
        """Kill the remaining workers and close the sockets."""
        self._stopping = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for sockets in self._sockets:
            for one, _ in sockets:
                one.close()
        if self._relay_listener:
            self._relay_listener.close()
        if self._directory:
            await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
