"""What the client does differently on Windows, and the refusal of everything else there.

`pykvctl.terminal.platforms` has those of the commands. No other module checks for Windows.

The client and `pykvctl` run on Windows, so their code that needs Unix calls `require_unix`, and
`make lint` forbids a bare `os.open` in them. The client takes its random bytes from here, where
programs cannot patch them.
"""

from __future__ import annotations

import errno
import os
import select
import stat
import sys
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable, Collection, Iterator

WINDOWS: Final = sys.platform == "win32"
if not WINDOWS:
    import fcntl
    import posix

    # Keep the real `fstat`, because an application's tests may patch `os.fstat`. The `partial`
    # hides it from pyfakefs, which replaces every module-level reference to the function itself.
    _fstat = partial(posix.fstat)

#: `os.urandom`, taken from the C module so that a program's tests cannot mock it. With a mock, all
#: writes would get the same random ID, by which the server recognizes retries.
urandom: Callable[[int], bytes] = sys.modules[os.name].urandom

POLLIN: Final = 1
POLLOUT: Final = 4
#: The longest single wait for a lock. On Windows Ctrl-C does not wake a waiting thread, so it must
#: wake by itself.
LONGEST_WAIT_S: Final = 0.5 if WINDOWS else 86400.0
#: How many seconds early a timer may fire: two ticks of Windows' clock, or of uvloop's.
TIMER_SLACK_S: Final = 0.032 if WINDOWS else 0.002

_NEEDS_UNIX: Final = "needs Linux or macOS: on Windows, run it in WSL or in pykvd's container image"
#: Seconds between two polls of a connecting socket, on event loops that cannot report when it
#: becomes writable.
_CONNECT_POLL_S: Final = 0.005
#: Errors of file systems that have no F_FULLFSYNC, such as SMB.
_NO_FULL_SYNC: Final = {errno.ENOTSUP, errno.EINVAL, errno.ENOTTY}
#: Linux's wording of socket errors, for use on Windows, where `strerror` has none for sockets.
#: Users' scripts and pykvd's own error advice match on this wording.
_SOCKET_ERRORS: Final = {
    errno.ECONNREFUSED: "Connection refused",
    errno.EHOSTUNREACH: "No route to host",
    errno.ENETUNREACH: "Network is unreachable",
    errno.ETIMEDOUT: "Connection timed out",
}


def server_refusal(what: str) -> str:
    """On Windows, the message that `what` needs Linux or macOS; elsewhere an empty string."""
    return f"{what} {_NEEDS_UNIX}" if WINDOWS else ""


def require_unix(what: str) -> None:
    """Raise ImportError on Windows, saying that `what` needs Linux or macOS."""
    if refusal := server_refusal(what):
        raise ImportError(refusal)


def require_unix_sockets() -> None:
    """Raise OSError on Windows, where Python has no unix sockets."""
    if WINDOWS:
        text = "Python has no unix sockets on Windows: give a host and a port"
        raise OSError(errno.ENOENT, text)


def after_fork(in_child: Callable[[], object]) -> None:
    """Call a function in each forked child. Windows has no fork."""
    if not WINDOWS:
        os.register_at_fork(after_in_child=in_child)


def file_status(descriptor: int) -> os.stat_result | None:
    """Return the `fstat` of an open file or socket; None on Windows, where sockets are no files."""
    return None if WINDOWS else _fstat(descriptor)


def socket_error(code: int) -> OSError:
    """The exception for a socket's error number."""
    if not WINDOWS:
        return OSError(code, os.strerror(code))
    return OSError(code, _SOCKET_ERRORS.get(code) or errno.errorcode.get(code, "Socket error"))


class _Select:
    """`select.poll` for Windows and eventlet, whose `select` has no limit on a socket's number."""

    def __init__(self) -> None:
        self._wanted: dict[int, int] = {}

    def register(self, number: int, events: int) -> None:
        self._wanted[number] = events

    modify = register

    def poll(self, milliseconds: float) -> list[tuple[int, int]]:
        wanted = self._wanted.copy()
        reading = [number for number in wanted if wanted[number] & POLLIN]
        writing = [number for number in wanted if wanted[number] & POLLOUT]
        # On Windows, `select` reports a failed connect as an exception, not as writable.
        readable, writable, failed = select.select(reading, writing, writing, milliseconds / 1000)
        found = dict.fromkeys(writable + failed, POLLOUT) | dict.fromkeys(readable, POLLIN)
        return list(found.items())


def new_poll() -> select.poll | _Select:
    """An object that waits for sockets, by their numbers."""
    return _Select() if WINDOWS or not hasattr(select, "poll") else select.poll()


@contextmanager
def watching_writable(
    loop: AbstractEventLoop, numbers: Collection[int], writable: Callable[[], None]
) -> Iterator[float]:
    """Have the loop call `writable` when a socket is writable; yield the poll interval to use."""
    # Windows' default event loop cannot watch a socket, so the caller must poll.
    if WINDOWS:
        yield _CONNECT_POLL_S
        return
    try:
        for number in numbers:
            loop.add_writer(number, writable)
        yield inf
    finally:
        for number in numbers:
            loop.remove_writer(number)


def means_broken_pipe(error: OSError) -> bool:
    """Whether a write's error is what Windows raises in place of BrokenPipeError."""
    return WINDOWS and error.errno == errno.EINVAL


def host_name() -> str:
    """The name of this machine."""
    return os.environ.get("COMPUTERNAME", "") if WINDOWS else os.uname().nodename


def has_owners() -> bool:
    """Whether files and processes have the users and limits of Unix."""
    return not WINDOWS


def is_root() -> bool:
    """Whether the process may give files to other users; never on Windows."""
    return not WINDOWS and os.geteuid() == 0


def has_ended(pid: int) -> bool:
    """Whether a process is known to have ended."""
    # On Windows, signal 0 would send Ctrl-C to the process instead of testing it.
    if WINDOWS:
        return False
    try:
        os.kill(pid, 0)
    except OSError as error:
        return error.errno == errno.ESRCH
    return False


def copy_mode(path: os.PathLike[str], descriptor: int) -> None:
    """Give an open file the permissions of `path`. Windows has no such modes."""
    if not WINDOWS:
        os.fchmod(descriptor, stat.S_IMODE(os.stat(path).st_mode))


def open_descriptor(path: os.PathLike[str] | str, flags: int, mode: int = 0o777) -> int:
    """`os.open` for bytes. Windows' text mode changes line ends, and cuts off a final 0x1A."""
    return os.open(path, flags | getattr(os, "O_BINARY", 0), mode)


def open_for_sync(path: os.PathLike[str] | str) -> int | None:
    """A descriptor by which a file or a directory can be synced; None if there is no such way."""
    # Windows cannot open a directory, and syncs only files that are open for writing.
    if WINDOWS:
        return None if os.path.isdir(path) else open_descriptor(path, os.O_RDWR)
    return open_descriptor(path, os.O_RDONLY)


def sync_drive(descriptor: int) -> bool:
    """Sync a file on macOS, whose fsync(2) leaves it in the drive's cache; False if it cannot."""
    if WINDOWS or not (full := getattr(fcntl, "F_FULLFSYNC", 0)):
        return False
    try:
        fcntl.fcntl(descriptor, full)
    except OSError as error:
        if error.errno not in _NO_FULL_SYNC:
            raise
        return False
    return True


def sync_everything() -> bool:
    """Sync all file systems; returns False on Windows, which cannot."""
    if not WINDOWS:
        os.sync()
    return not WINDOWS
