"""A worker process: `pykvd.server.workers.processes` gives it the descriptor of its channel."""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import signal
import socket
import sys
from typing import TYPE_CHECKING

from pykvd.common.logs import background, get_logger, open_log
from pykvd.common.logs.terminal import open_terminal_log
from pykvd.common.logs.unhandled import new_event_loop
from pykvd.common.version import VERSION
from pykvd.net.transport import Server
from pykvd.net.transport.budget import MemoryBudget
from pykvd.net.transport.scheduler import Scheduler
from pykvd.server.workers import channel as kind
from pykvd.server.workers.front import Front
from pykvd.server.workers.http_relay import HttpRelay

if TYPE_CHECKING:
    from pykvd.net.tls import TlsServer
    from pykvd.net.tls.loaded import LoadedFile
    from pykvd.net.transport.statistics import Counters
    from pykvd.server.workers.setup import Setup

#: How often the counters are sent to the main process, in seconds.
COUNT_S = 1.0
#: Thresholds that make full garbage collections rare, as in the main process: long-lived objects
#: are created at the start.
GC_THRESHOLDS = (50_000, 20, 1000)


class Worker:
    """A worker process's listener, which relays its clients' calls to the main process."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._begun: asyncio.Future[Setup] = self._loop.create_future()
        self._draining: asyncio.Future[float] = self._loop.create_future()
        self._scheduler = Scheduler()
        self._dropped_before = 0
        self._front = Front(
            {
                # Unpickling is safe: the payload comes from the main process.
                kind.SETUP: lambda _, __, payload: self._begun.set_result(pickle.loads(payload)),  # noqa: S301
                kind.DRAIN: lambda _, extra, __: self._draining.set_result(extra / 1000),
                kind.HOLD: lambda _, held, peer: self._scheduler.hold(peer.decode(), bool(held)),
            },
            # The main process is gone: end at once, so that clients connect to another member.
            lambda: os._exit(0),
        )
        self._channel = self._front.channel
        # While the socket to the main process is congested, stop taking requests from client
        # connections. They then wait there, where the scheduler serves clients fairly, instead of
        # in the socket's queue.
        self._channel.on_congestion = self._scheduler.pause

    async def run(self, descriptor: int) -> None:
        """Serve until the main process asks to stop."""
        connection = socket.socket(fileno=descriptor)
        await self._loop.create_unix_connection(lambda: self._channel, sock=connection)
        setup = await self._begun
        with open_log(*setup.log, background=True) if setup.log else open_terminal_log():
            relay = HttpRelay(setup.http, setup.max_body_bytes) if setup.http else None
            server = self._make_server(setup, relay)
            tls = _load_tls(setup)
            await _listen(server, setup, tls)
            if tls:
                self._report_tls(tls, [])
            gc.freeze()
            self._channel.send(kind.READY)
            self._count(server.counters, None)
            grace = await self._draining
            await asyncio.gather(*(each.drain(grace) for each in (server, relay) if each))
            self._channel.send(kind.COUNTERS, 0, 0, pickle.dumps(server.counters))
            self._channel.flush()

    def _make_server(self, setup: Setup, relay: HttpRelay | None) -> Server:
        server = Server(
            unary=self._front.unary(setup.unary),
            streams=self._front.streams(setup.streams),
            limits=setup.limits,
            http=relay,
            timed=setup.timed,
            budget=MemoryBudget(setup.memory),
            overdue=setup.overdue,
            scheduler=self._scheduler,
        )
        server.budget.reason = server.budget.reason.replace("--", "a worker's share of --")
        server.counters.copy_from(setup.counters)
        self._dropped_before = setup.counters.log_lines_dropped
        # This worker continues the metrics of the worker that it replaces. Clear the counts of open
        # connections, because those ended with that worker.
        server.counters.certificates.connections.clear()
        return server

    def _count(self, counters: Counters, sent: tuple[int, int] | None) -> None:
        """Send the counters to the main process if there was any traffic."""
        received = counters.bytes_received + counters.connections_accepted
        counters.log_lines_dropped = self._dropped_before + background.dropped_lines()
        received += sum(counters.cutoffs.values()) + counters.log_lines_dropped
        state = received, len(counters.certificates.connections)
        if state != sent:
            self._channel.send(kind.COUNTERS, 0, 0, pickle.dumps(counters))
        self._loop.call_later(COUNT_S, self._count, counters, state)

    def _report_tls(self, tls: TlsServer, sent: list[LoadedFile]) -> None:
        """Reload changed TLS files, and tell the main process which files are in use now."""
        files = tls.loaded_files()
        if files != sent:
            self._channel.send(kind.TLS_FILES, 0, 0, pickle.dumps(files))
        self._loop.call_later(COUNT_S, self._report_tls, tls, files)


def _load_tls(setup: Setup) -> TlsServer | None:
    """Load the worker's TLS files, or exit on failure, so that the main process serves instead."""
    if not setup.tls:
        return None
    # Imported late, because most servers have no TLS.
    from pykvd.net.tls import TlsError, TlsServer  # noqa: PLC0415

    try:
        return TlsServer(setup.tls, "client")
    except TlsError as error:
        get_logger("workers").error("a worker cannot load the TLS files", error=str(error))
        sys.exit(1)


async def _listen(server: Server, setup: Setup, tls: TlsServer | None) -> None:
    for descriptor, secure, plain in setup.addresses:
        sock = socket.socket(fileno=descriptor)
        await server.listen_socket(sock, tls=tls if secure else None, plain=plain)


def main() -> None:
    """Run until the channel closes; ignore signals, since the main process stops its workers."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    descriptor, version = sys.argv[1:]
    if version != VERSION:
        # Exit, because the protocol between the main process and its workers differs between
        # versions.
        sys.exit(f"pykvd {version} runs, but {VERSION} is installed by now: restart the server")
    gc.set_threshold(*GC_THRESHOLDS)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_run(int(descriptor)))


async def _run(descriptor: int) -> None:
    await Worker().run(descriptor)


if __name__ == "__main__":
    main()
