"""Limits and measures output in the kernel's buffers, which hides how much a client has read."""

import asyncio
import socket
import sys
from contextlib import suppress

#: The limit of bytes that the kernel buffers before sending them (TCP_NOTSENT_LOWAT). By default it
#: buffers megabytes, and asks for more only when a third is gone. Bytes in flight do not count, so
#: fast links lose no throughput.
UNSENT_BYTES = 128 << 10


def limit_unsent(sock: socket.socket | None) -> None:
    """Limit the kernel's unsent bytes, so that our own queues show the client's progress."""
    if sock is not None and _is_tcp(sock) and hasattr(socket, "TCP_NOTSENT_LOWAT"):
        # A sandbox may not support this socket option, which is only an optimization.
        with suppress(OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES)


def undelivered(transport: asyncio.WriteTransport) -> int:
    """Written bytes that the client's host has not acknowledged; a close could lose them."""
    size = transport.get_write_buffer_size()
    sock = transport.get_extra_info("socket")
    if sys.platform == "linux" and sock is not None and _is_tcp(sock):
        import fcntl  # noqa: PLC0415 - clients import this package on Windows too
        import termios  # noqa: PLC0415

        # The ioctl fails if the socket is already closed; then the kernel's part is not counted.
        with suppress(OSError, ValueError):
            queued = fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4))
            size += int.from_bytes(queued, sys.byteorder)
    return size


def _is_tcp(sock: socket.socket) -> bool:
    return sock.family in {socket.AF_INET, socket.AF_INET6}
