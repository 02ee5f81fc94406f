"""What the client does differently on Windows, and the refusal of everything else there.

`system` has the differences between Linux and macOS, `pykvctl.terminal.windows` the console's.
"""

from __future__ import annotations

import errno
import os
import select
import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

WINDOWS: Final = sys.platform == "win32"
POLLIN: Final = 1
POLLOUT: Final = 4
#: On Windows Ctrl-C does not wake a thread that waits for a lock, so it must wake by itself.
LONGEST_WAIT_S: Final = 0.5 if WINDOWS else 86400.0
#: How early a timer may ring: by two ticks of Windows' clock, or of uvloop's.
TIMER_SLACK_S: Final = 0.032 if WINDOWS else 0.002
NEEDS_UNIX: Final = "needs Linux or macOS: on Windows, run it in WSL or in pykvd's container image"

#: The words of Linux, which hints and scripts know; `strerror` has none for Windows' sockets.
_SOCKET_ERRORS: Final = {
    errno.ECONNREFUSED: "Connection refused",
    errno.EHOSTUNREACH: "No route to host",
    errno.ENETUNREACH: "Network is unreachable",
    errno.ETIMEDOUT: "Connection timed out",
}


def require_unix(what: str) -> None:
    """Raise ImportError on Windows."""
    if WINDOWS:
        raise ImportError(f"{what} {NEEDS_UNIX}")


def after_fork(in_child: Callable[[], object]) -> None:
    """Call a function in each forked child. Windows has no fork."""
    if not WINDOWS:
        os.register_at_fork(after_in_child=in_child)


def socket_error(code: int) -> OSError:
    """The exception for a socket's error number."""
    if not WINDOWS:
        return OSError(code, os.strerror(code))
    return OSError(code, _SOCKET_ERRORS.get(code) or errno.errorcode.get(code, "Socket error"))


class _Select:
    """`select.poll` for Windows, whose `select` has no limit on a socket's number."""

    def __init__(self) -> None:
        self._wanted: dict[int, int] = {}

    def register(self, number: int, events: int) -> None:
        self._wanted[number] = events

    modify = register

    def poll(self, milliseconds: float) -> list[tuple[int, int]]:
        wanted = self._wanted.copy()
        reading = [number for number in wanted if wanted[number] & POLLIN]
        writing = [number for number in wanted if wanted[number] & POLLOUT]
        # A failed connect counts as an exception, and not as writable.
        readable, writable, failed = select.select(reading, writing, writing, milliseconds / 1000)
        found = dict.fromkeys(writable + failed, POLLOUT) | dict.fromkeys(readable, POLLIN)
        return list(found.items())


def new_poll() -> select.poll | _Select:
    """An object that waits for sockets, by their numbers."""
    return _Select() if WINDOWS else select.poll()
