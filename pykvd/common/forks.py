"""What a forked child does with the descriptors that it inherits.

A child must not keep a server's lock file, ports and connections open, or after that server's end
no new one could start. So in the child their descriptors are pointed at /dev/null. A *kept* socket
is one that was registered with `keep_in_forks`: the child never closes its descriptor number.

A program that becomes a daemon closes all descriptors, with or without a fork, and files that it
opens later reuse the numbers. So a number is closed here only if it still refers to the same file.
"""

import atexit
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pykvd.common.platforms import after_fork, file_status
from pykvd.common.weak import WeakKeys, WeakValues

if TYPE_CHECKING:
    from socket import socket

_holders: WeakValues[int, Any] = WeakValues()
_kept: WeakValues[int, Any] = WeakValues()
_kept_files: "WeakKeys[object, OpenFile]" = WeakKeys()


class OpenFile:
    """An open descriptor and its file's `stat` result, to detect a later reuse of the number."""

    def __init__(self, descriptor: int, status: os.stat_result) -> None:
        self.descriptor = descriptor
        self.status = status
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether another process has opened the file, and then forked this one."""
        return os.getpid() != self._pid

    def is_open(self) -> bool:
        """Whether the descriptor still refers to the recorded file."""
        return self._is_at(self.descriptor)

    def _is_at(self, descriptor: int) -> bool:
        try:
            status = file_status(descriptor)
        except OSError:
            return False
        return status is not None and os.path.samestat(status, self.status)

    def close(self) -> None:
        """Close the descriptor, unless its number now belongs to another file."""
        descriptor, self.descriptor = self.descriptor, -1
        if self._is_at(descriptor):
            os.close(descriptor)


def keep_in_forks(sock: "socket") -> None:
    """Arrange that a forked child gives up this socket at once, but never closes its number."""
    if status := file_status(sock.fileno()):
        _kept_files[sock] = OpenFile(sock.fileno(), status)
        _kept[id(sock)] = sock


def close_kept(sock: "socket") -> None:
    """Close a kept socket, unless its descriptor number now belongs to another file."""
    _forget_if_replaced(sock)
    sock.close()


def _forget_if_replaced(sock: "socket") -> None:
    if sock.fileno() >= 0 and (file := _kept_files.get(sock)) and not file.is_open():
        sock.detach()


@atexit.register
def _forget_replaced() -> None:
    """At exit, detach the kept sockets whose descriptor numbers now belong to other files.

    Otherwise Python would close each such socket, and with it the other file's descriptor, perhaps
    before that file's buffered data are written.
    """
    for sock in _kept.values():
        _forget_if_replaced(sock)


def close_in_forks(holder: object) -> None:
    """Arrange that a forked child closes its copies of this object's descriptors.

    `holder` is a loop's listener or transport, or an object whose `fileno` is -1 once closed.
    """
    _holders[id(holder)] = holder


def _files(holder: Any) -> list[Any]:
    if hasattr(holder, "get_extra_info"):
        return [] if holder.is_closing() else [holder.get_extra_info("socket")]
    return list(getattr(holder, "sockets", [holder]))


def _inherited_sockets() -> list[tuple[Any, OpenFile]]:
    """Return the kept sockets that this forked child has inherited from its parent.

    Sockets that an earlier fork hook has opened in the child are left out.
    """
    files = ((sock, _kept_files.get(sock)) for sock in _kept.values())
    return [(sock, file) for sock, file in files if file and file.is_inherited]


def _close_inherited() -> None:
    holders = _holders.values()
    numbers = {file.fileno() for holder in holders for file in _files(holder) if file} - {-1}
    _holders.clear()
    numbers |= {file.descriptor for _, file in _inherited_sockets() if file.is_open()}
    if numbers:
        # Point the descriptors at /dev/null instead of closing them: their owners may still close
        # them, so the numbers must stay taken. A child without a free descriptor keeps them.
        with suppress(OSError), open(os.devnull, "rb", buffering=0) as null:
            for number in numbers:
                os.dup2(null.fileno(), number, inheritable=False)


def _keep_inherited() -> None:
    for sock, _ in _inherited_sockets():
        atexit.register(sock.detach)  # the registration also keeps the socket alive


after_fork(_close_inherited)
after_fork(_keep_inherited)
