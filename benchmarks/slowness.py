"""Slows down the disks of running servers, and the links between them."""

import asyncio
import os
import selectors
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from benchmarks.servers import Server

_SYNCS = "fdatasync,pwritev2"


def _exact_loop() -> asyncio.AbstractEventLoop:
    """With epoll every delay would be rounded up to whole milliseconds."""
    return asyncio.SelectorEventLoop(selectors.SelectSelector())


def _strace(sync: float) -> list[str]:
    delay = f"inject={_SYNCS}:delay_enter={round(sync * 1e6)}"
    return ["strace", "-qqf", "-o", os.devnull, f"--trace={_SYNCS}", "-e", delay]


def slow_disk(sync: float) -> list[str]:
    """A launcher that adds `sync` seconds to each sync of a program.

    It stops the program only for these, while `slowed` stops it twice for every system call.
    """
    return [*_strace(sync), "--daemonize", "--seccomp-bpf"] if sync else []


class Links:
    """Relays connections from some ports to others; a byte takes half of `round_trip` seconds."""

    def __init__(self) -> None:
        self.round_trip = 0.0
        #: Whether the connection from one local port to another ends at its next byte.
        self.is_broken: Callable[[int, int], bool] = lambda _source, _target: False

    @contextmanager
    def relaying(self, ports: Mapping[int, int]) -> Iterator[None]:
        """Relay on a thread of its own."""
        over = threading.Event()
        listening = [socket.create_server(("127.0.0.1", port)) for port in ports]

        def relay() -> None:
            with asyncio.Runner(loop_factory=_exact_loop) as runner:
                runner.run(self._serve(listening, ports, over))

        thread = threading.Thread(target=relay)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    async def _serve(
        self, listening: list[socket.socket], ports: Mapping[int, int], over: threading.Event
    ) -> None:
        async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with suppress(OSError, asyncio.CancelledError), ExitStack() as stack:
                writer.get_extra_info("socket").setsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NODELAY, 1
                )
                port = ports[writer.get_extra_info("sockname")[1]]
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                stack.callback(far_writer.close)
                ends = writer.get_extra_info("peername")[1], port
                await asyncio.gather(
                    self._copy(reader, far_writer, ends), self._copy(far_reader, writer, ends)
                )
            writer.close()

        listeners = [await asyncio.start_server(connected, sock=each) for each in listening]
        await asyncio.to_thread(over.wait)
        for listener in listeners:
            listener.close()

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: tuple[int, int]
    ) -> None:
        pieces: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def deliver() -> None:
            while (piece := await pieces.get())[1] and not writer.is_closing():
                await asyncio.sleep(piece[0] - time.monotonic())
                writer.write(piece[1])
            writer.close()

        delivering = asyncio.create_task(deliver())
        with suppress(OSError):
            while (data := await reader.read(1 << 20)) and not self.is_broken(*ends):
                pieces.put_nowait((time.monotonic() + self.round_trip / 2, data))
        pieces.put_nowait((0.0, b""))
        await delivering


@contextmanager
def slowed(
    servers: Sequence[Server], links: Links, *, sync: float, round_trip: float, after: float
) -> Iterator[None]:
    """From `after` seconds on, add `sync` seconds to each sync (by strace), and slow the links."""

    def begin() -> None:
        links.round_trip = round_trip
        if sync:
            command = [*_strace(sync), *(f"--attach={each.pid}" for each in servers)]
            tracer = stack.enter_context(subprocess.Popen(command))
            stack.callback(tracer.terminate)

    with ExitStack() as stack:
        timer = threading.Timer(after, begin)
        timer.start()
        try:
            yield
        finally:
            timer.cancel()
            timer.join()
            links.round_trip = 0.0
