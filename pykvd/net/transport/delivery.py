"""What the kernel holds of a connection's output, which hides how far a client has got."""

import asyncio
import socket
import sys
from contextlib import suppress

#: Bytes that the kernel keeps before it sends them. By default that is megabytes, and it asks for
#: more only when a third is gone. Bytes in flight do not count, so fast links lose nothing.
UNSENT_BYTES = 128 << 10


def limit_unsent(sock: socket.socket | None) -> None:
    """Keep output in our own queues until the client can take it, so they show its progress."""
    if sock is not None and _is_tcp(sock) and hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with suppress(OSError):  # a sandbox may not know the option
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES)


def undelivered(transport: asyncio.WriteTransport) -> int:
    """Written bytes that the client's host has not acknowledged; a close could lose them."""
    size = transport.get_write_buffer_size()
    sock = transport.get_extra_info("socket")
    if sys.platform == "linux" and sock is not None and _is_tcp(sock):
        import fcntl  # noqa: PLC0415 - clients import this package on Windows too
        import termios  # noqa: PLC0415

        with suppress(OSError, ValueError):  # it is closed
            queued = fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4))
            size += int.from_bytes(queued, sys.byteorder)
    return size


def _is_tcp(sock: socket.socket) -> bool:
    return sock.family in {socket.AF_INET, socket.AF_INET6}
