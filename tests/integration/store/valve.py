"""A link that lets a first part of each connection's bytes through, and the rest when it opens."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

from pykvd.common.tasks import Tasks
from tests.harness import eventually

#: Enough for an answer to begin.
FIRST_BYTES = 100_000


class Valve:
    """`port` leads to the target. With `holds_requests` it is slow towards the target."""

    def __init__(self, target, holds_requests):
        self._target, self._holds_requests = target, holds_requests
        self.port = 0
        #: Set when it holds bytes back.
        self.holding = asyncio.Event()
        self._opened = asyncio.Event()

    def open(self):
        self._opened.set()

    def _accept(self, listener, tasks):
        """No coroutine: one that is cancelled may lose the socket that it was about to get."""
        near, _ = listener.accept()
        near.setblocking(False)
        # A task that is cancelled before its first step runs none of its code.
        tasks.start(self._relay(near)).add_done_callback(lambda _: near.close())

    async def _relay(self, near):
        with _small_socket() as far, suppress(OSError):
            await asyncio.get_running_loop().sock_connect(far, ("127.0.0.1", self._target))
            await asyncio.gather(
                self._copy(near, far, is_slow=self._holds_requests),
                self._copy(far, near, is_slow=not self._holds_requests),
            )

    async def _copy(self, source, target, *, is_slow):
        loop, passed = asyncio.get_running_loop(), 0
        with suppress(OSError):
            while data := await loop.sock_recv(source, 1 << 16):
                passed += len(data)
                if is_slow and passed > FIRST_BYTES:
                    self.holding.set()
                    await self._opened.wait()
                await loop.sock_sendall(target, data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)


def _small_socket():
    """By default the kernel would take megabytes in the valve's place."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setblocking(False)
    return sock


@asynccontextmanager
async def valve_to(port, *, holds_requests=False):
    valve, tasks = Valve(port, holds_requests), Tasks()
    loop = asyncio.get_running_loop()
    with _small_socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        valve.port = listener.getsockname()[1]
        loop.add_reader(listener, valve._accept, listener, tasks)
        try:
            yield valve
        finally:
            loop.remove_reader(listener)
            tasks.cancel()
            await eventually(lambda: not tasks)
