"""Listeners for the servers and relays of tests; at their end no accepted connection stays open.

Closing an `asyncio.Server` leaves its connections open, and leaks one that it is just accepting.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from selectors import EVENT_READ, DefaultSelector
from threading import Thread

#: Gets the bytes of one read and returns those to pass on. It may block, or cut with an OSError.
Filter = Callable[[bytes], bytes]


@contextmanager
def listening(handle: Callable[[socket.socket], object]) -> Iterator[int]:
    """A loopback port; `handle` serves each connection in a thread, and may end with an OSError."""
    accepted: dict[socket.socket, Thread] = {}

    def serve(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            handle(connection)

    def accept() -> None:
        with suppress(OSError), DefaultSelector() as selector:
            selector.register(listener, EVENT_READ)
            selector.register(ended, EVENT_READ)
            while all(key.fileobj is listener for key, _ in selector.select()):
                connection, _ = listener.accept()
                accepted[connection] = _start(serve, connection)

    # Only on Linux would a shutdown of the listener wake a thread in `accept`.
    end, ended = socket.socketpair()
    with end, ended, socket.create_server(("127.0.0.1", 0)) as listener:
        acceptor = _start(accept)
        try:
            yield listener.getsockname()[1]
        finally:
            end.close()
            acceptor.join()
            listener.close()
            shut_down(*accepted)
            for thread in accepted.values():
                thread.join()


def forward(
    client: socket.socket, port: int, *, requests: Filter = bytes, answers: Filter = bytes
) -> None:
    """Relay a connection to a loopback port until either side ends it."""
    with socket.create_connection(("127.0.0.1", port)) as server:
        answering = _start(_pump, server, client, answers)
        _pump(client, server, requests)
        answering.join()


def _pump(source: socket.socket, target: socket.socket, change: Filter) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(change(data))
    shut_down(source, target)


def _start(function: Callable[..., None], *arguments: object) -> Thread:
    thread = Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def shut_down(*sockets: socket.socket) -> None:
    """Unlike `close`, this wakes a thread that waits on the socket."""
    for each in sockets:
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)


@asynccontextmanager
async def listening_on_loop(protocol: Callable[[], asyncio.Protocol]) -> AsyncIterator[int]:
    """A loopback port; a new `protocol` serves each connection on the running loop."""
    loop = asyncio.get_running_loop()
    accepted = []

    def accept() -> None:
        connection, _ = listener.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        accepted.append(loop.create_task(loop.connect_accepted_socket(protocol, connection)))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        loop.add_reader(listener, accept)
        try:
            yield listener.getsockname()[1]
        finally:
            loop.remove_reader(listener)
            for transport, _ in await asyncio.gather(*accepted):
                transport.abort()
            await asyncio.sleep(0)  # the sockets close in the next iteration
