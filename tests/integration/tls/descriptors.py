"""A server with few file descriptors, and the connections that it keeps."""

from __future__ import annotations

import socket

from tests.harness import PYKVD


def limited(descriptors: int) -> tuple[str, ...]:
    """The server's command with so many descriptors."""
    return ("sh", "-c", f'ulimit -n {descriptors} && exec "$@"', "sh", *PYKVD.command)


def still_open(sockets: list[socket.socket]) -> int:
    """Those that the server has not closed."""
    count = 0
    for each in sockets:
        try:
            count += each.recv(1, socket.MSG_DONTWAIT | socket.MSG_PEEK) != b""
        except BlockingIOError:
            count += 1
        except ConnectionError:
            pass
    return count
