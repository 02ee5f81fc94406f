"""Shared memory in which a daemon tells its clients when each key may have changed last.

docs/adr/0021-reads-from-memory.md has the design. The memory holds native 64-bit integers: the
number of the format, then `SLOTS` revisions.
"""

from __future__ import annotations

import atexit
import fcntl
import mmap
import os
import posix  # the tests of an application may patch `os.fstat`
import socket
import struct
import weakref
from binascii import crc32
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from pykvd.common import formats
from pykvd.common.forks import OpenFile
from pykvd.common.platforms import after_fork
from pykvd.common.seccomp import memory_file
from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from collections.abc import Sequence

SLOTS: Final = 1 << 16
#: To close the shared table of key changes, the daemon writes this highest possible revision to
#: every slot, so that clients take every cached response for outdated.
CLOSED: Final = (1 << 63) - 1
_WORD: Final = struct.Struct("q")
_DESCRIPTOR: Final = struct.Struct("i")
_BYTES: Final = _WORD.size * (1 + SLOTS)
#: Linux's constants for sealing the size of a memory file, written out because some builds of
#: Python lack them.
_ADD_SEALS: Final = 1033
_SEAL_SIZE: Final = 7
#: A `struct flock` that asks Linux about the locks on a whole file, and the start of the reply if
#: another process has locked the change table.
_WHOLE_FILE: Final = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, 0, 0, 0)
_LOCKED: Final = struct.pack("hhqq", fcntl.F_WRLCK, os.SEEK_SET, 0, _BYTES)

_mappings: WeakValues[int, mmap.mmap] = WeakValues()
#: Memory mappings that must never be closed: those that a forked child has inherited, and all that
#: are left when Python exits. Closing a mapping closes its descriptor, but the program may have
#: closed that already, and reused the number for another file.
_kept: list[mmap.mmap] = []
# Keep `_kept` alive for as long as possible by referring to it from a fork hook that does nothing.
# At exit, Python frees fork hooks after all modules. So by the time the mappings are closed, the
# files that modules hold are flushed, even one that has reused a mapping's descriptor number.
after_fork(_kept.__len__)


class ChangeTable:
    """Shared memory that tells a client at which revision a key may last have changed.

    Any thread or fork may use it, so its memory stays until its last reference ends.
    """

    def __init__(self, descriptor: int, access: int = mmap.ACCESS_READ) -> None:
        """Map the shared change table from `descriptor`, which this object then owns.

        Raises OSError, and ValueError for a table of another format.
        """
        self.descriptor = descriptor
        try:
            if os.pread(descriptor, _WORD.size, 0) != _WORD.pack(formats.DAEMON_TABLE):
                raise ValueError("the change table has another format")  # noqa: TRY301
            memory = mmap.mmap(descriptor, _BYTES, access=access)
        except (OSError, ValueError):
            os.close(descriptor)
            raise
        _mappings[id(memory)] = memory
        file = OpenFile(descriptor, posix.fstat(descriptor))
        self._finalizer = weakref.finalize(self, _release, file, memory)
        self._finalizer.atexit = False
        self.slots = memoryview(memory).cast("q")[1:]

    def slot_of(self, key: bytes) -> int:
        """The index of a key in `slots`."""
        return crc32(key) % SLOTS

    def has_writer(self) -> bool:
        """Return whether the daemon that writes the table still lives; for other processes."""
        try:
            lock = fcntl.fcntl(self.descriptor, fcntl.F_GETLK, _WHOLE_FILE)
        except OSError:
            return False
        # Check last that this table is still open: if another thread has closed it, the lock just
        # seen may be that of a newer table which reuses the descriptor's number.
        return lock.startswith(_LOCKED) and self._finalizer.alive

    def close(self) -> None:
        """Close the descriptor; `has_writer` is false from now on."""
        self._finalizer()


class TableWriter(ChangeTable):
    """The daemon's side of the change table, which records changed keys; it begins closed."""

    def __init__(self) -> None:
        """Create the shared memory. Raises OSError if this system cannot share such memory."""
        with memory_file("pykvd-changes") as file:
            # Write every page now: a page that cannot be allocated at its first use would cause
            # SIGBUS.
            file.write(_WORD.pack(formats.DAEMON_TABLE) + _WORD.pack(CLOSED) * SLOTS)
            descriptor = os.dup(file.fileno())
        super().__init__(descriptor, mmap.ACCESS_WRITE)
        # A file in /dev/shm cannot be sealed against resizing, so ignore that refusal.
        with suppress(PermissionError):
            fcntl.fcntl(descriptor, _ADD_SEALS, _SEAL_SIZE)
        # Clients take this lock as the sign that the daemon lives. Use `lockf`, not `flock`, so
        # that a dying daemon loses this lock before its lock on the data directory.
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, _BYTES)
        #: Whether the table is closed for good, and must not be opened again.
        self.is_retired = False

    def fill(self, revision: int) -> None:
        """Tell clients that every key may have changed at `revision`; CLOSED closes the table."""
        self.slots[:] = memoryview(_WORD.pack(revision) * SLOTS).cast("q")

    def mark(self, keys: Sequence[bytes], _value: bytes | None, revision: int) -> None:
        """Tell clients that these keys change at `revision`, which is the highest so far."""
        slots = self.slots
        for key in keys:
            slots[crc32(key) % SLOTS] = revision


def receive(connection: socket.socket, size: int) -> tuple[bytes, ChangeTable | None]:
    """Receive bytes from a socket, with the change table sent along with them, if usable."""
    # Call `recvmsg` directly, because `socket.recv_fds` ignores its flags.
    control_bytes = socket.CMSG_LEN(_DESCRIPTOR.size)
    flags = getattr(socket, "MSG_CMSG_CLOEXEC", 0)
    try:
        data, attached, _, _ = connection.recvmsg(size, control_bytes, flags)
    # eventlet makes sockets non-blocking, and only its `recv` waits. So wait there, and retry.
    except BlockingIOError:
        connection.recv(1, socket.MSG_PEEK)
        data, attached, _, _ = connection.recvmsg(size, control_bytes, flags)
    for level, kind, content in attached:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS) and content:
            with suppress(OSError, ValueError):
                return data, ChangeTable(*_DESCRIPTOR.unpack(content))
    return data, None


def _release(file: OpenFile, memory: mmap.mmap) -> None:
    if file.is_open() and not file.is_inherited:
        file.close()
    else:
        _kept.append(memory)


@atexit.register
def _keep_mappings() -> None:
    """Keep all mappings open while Python exits.

    Otherwise Python would close each mapping and its descriptor, without the check in `_release`.
    If the program has reused that descriptor's number for another file, the file would be closed
    before its buffered data are written.
    """
    _kept.extend(_mappings.values())
