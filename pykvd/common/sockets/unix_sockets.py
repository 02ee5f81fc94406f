"""Unix sockets whose paths may be longer than a socket address holds (unix(7))."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from pykvd.common.platforms import open_descriptor, require_unix_sockets

#: The longest path of a unix socket address on macOS; Linux takes four bytes more.
MAX_ADDRESS_BYTES = 103


@contextmanager
def short_path(path: str) -> Iterator[str]:
    """Yield a name for `path` that is short enough for a socket address. Raises OSError."""
    require_unix_sockets()
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= MAX_ADDRESS_BYTES or not os.path.isdir(directory):
        yield path
    elif hasattr(os, "O_PATH") and os.path.isdir("/proc/self/fd"):
        descriptor = open_descriptor(directory, os.O_PATH)
        try:
            yield f"/proc/self/fd/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        from tempfile import TemporaryDirectory  # noqa: PLC0415 - slow to import

        with TemporaryDirectory(dir="/tmp") as links:
            os.symlink(os.path.abspath(directory), f"{links}/d")
            yield f"{links}/d/{name}"


def connect_unix(path: str, timeout_s: float) -> socket.socket:
    """Connect to a unix socket; the returned socket keeps the timeout. Raises OSError."""
    with short_path(path) as address:
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(timeout_s)
            sock.connect(address)
        except BaseException:
            sock.close()
            raise
    return sock
