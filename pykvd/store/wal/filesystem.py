"""The file operations of the log, as an interface, so that tests can make disks fail.

`OsFileSystem` is the real one; the tests have one in memory that loses unsynced data on a crash.
All methods raise `OSError`.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from pykvd.common.files import pinned_paths
from pykvd.common.files.durable import make_directory
from pykvd.common.system import sync_data, sync_path

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["FileSystem", "OsFileSystem"]

_RWF_DSYNC: int = getattr(os, "RWF_DSYNC", 0)
#: The errors with which a kernel refuses the flag RWF_DSYNC; gVisor returns EOPNOTSUPP.
_REFUSALS = {errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS}
#: File systems on which a write with RWF_DSYNC is known to be durable. Others may ignore the flag,
#: as 9p does; there a sync follows the write.
HEEDING = {"btrfs", "ext2", "ext3", "ext4", "f2fs", "tmpfs", "xfs"}


class FileSystem(Protocol):
    """The file operations that the write-ahead log needs; `fsync_dir` makes names durable."""

    def make_dirs(self, path: Path) -> None:
        """Create the directory and its parents, durably; an existing one is fine."""

    def list_dir(self, path: Path) -> list[str]:
        """Names in the directory, in no order; empty if there is no such directory."""

    def open(self, path: Path, *, create: bool) -> int:
        """Open for reading and writing; with `create`, as a new and empty file (mode 0600)."""

    def read(self, fd: int) -> bytes:
        """Read the file's whole content."""

    def pwritev(
        self, fd: int, buffers: Sequence[bytes], offset: int, *, durable: bool = False
    ) -> int:
        """Write the buffers, perhaps only in part; return how many bytes were written.

        With `durable` those bytes are on the disk on return, as after `fdatasync`.
        """

    def truncate(self, fd: int, size: int) -> None:
        """Cut the file to `size` bytes."""

    def fdatasync(self, fd: int) -> None:
        """Make the content and the size durable."""

    def close(self, fd: int) -> None:
        """Close the descriptor, without making anything durable."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename, replacing `target` if it exists."""

    def unlink(self, path: Path) -> None:
        """Remove a file's name from its directory."""

    def fsync_dir(self, path: Path) -> None:
        """Make the directory's names durable."""


def kind_of_file_system(path: Path) -> str:
    """The type of the mounted file system that an existing path is on; "" if that is not known."""
    try:
        lines = Path("/proc/self/mountinfo").read_bytes().split(b"\n")[:-1]
    except OSError:
        return ""
    resolved = path.resolve()
    found = 0
    kind = ""
    for line in lines:
        left, _, right = line.partition(b" - ")
        mounted = Path(os.fsdecode(left.split(b" ")[4].decode("unicode_escape").encode("latin-1")))
        # Of several mounts on one path the last one is visible.
        if resolved.is_relative_to(mounted) and len(mounted.parts) >= found:
            found = len(mounted.parts)
            kind = os.fsdecode(right.split()[0])
    return kind


class OsFileSystem:
    """Implements the write-ahead log's `FileSystem` on the real disk.

    In a pinned directory it pins the segments too.
    """

    def __init__(self) -> None:
        self._heeds_flag = bool(_RWF_DSYNC)
        self._kind: str | None = None

    def make_dirs(self, path: Path) -> None:
        """Create the directory and its parents, syncing each new directory into its parent."""
        make_directory(path, 0o700, 0o700)

    def list_dir(self, path: Path) -> list[str]:
        """Return the names in the directory; empty if there is no such directory."""
        try:
            return os.listdir(path)
        except (FileNotFoundError, NotADirectoryError):
            return []

    def open(self, path: Path, *, create: bool) -> int:
        """Open a file for reading and writing; with `create`, as a new and empty file."""
        if self._kind is None:
            self._kind = kind_of_file_system(path.parent)
            self._heeds_flag = self._heeds_flag and self._kind in HEEDING
        flags = os.O_RDWR | os.O_CLOEXEC | ((os.O_CREAT | os.O_TRUNC) if create else 0)
        # Check that the directory and the log's files in it are still those that the member opened.
        # The files of another log may have been put into this very directory.
        pinned_paths.verify(path.parent)
        descriptor = os.open(path, flags, 0o600)
        pinned_paths.pin(path)
        return descriptor

    def read(self, fd: int) -> bytes:
        """Read the file's whole content."""
        with open(fd, "rb", buffering=0, closefd=False) as file:
            file.seek(0)
            return file.readall()

    def pwritev(
        self, fd: int, buffers: Sequence[bytes], offset: int, *, durable: bool = False
    ) -> int:
        """Write the buffers; a `durable` write is one system call where RWF_DSYNC is reliable."""
        if durable and self._heeds_flag:
            try:
                return os.pwritev(fd, buffers, offset, _RWF_DSYNC)
            except OSError as error:
                if error.errno not in _REFUSALS:
                    raise
                self._heeds_flag = False
        written = os.pwritev(fd, buffers, offset)
        if durable:
            sync_data(fd)
        return written

    def truncate(self, fd: int, size: int) -> None:
        """Cut the file to `size` bytes."""
        os.ftruncate(fd, size)

    def fdatasync(self, fd: int) -> None:
        """Make the file's content and size durable."""
        sync_data(fd)

    def close(self, fd: int) -> None:
        """Close the descriptor, without making anything durable."""
        os.close(fd)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file, replacing `target` if it exists."""
        pinned_paths.verify(source.parent)
        pinned_paths.release(source)
        os.rename(source, target)
        pinned_paths.pin(target)

    def unlink(self, path: Path) -> None:
        """Remove a file's name from its directory."""
        pinned_paths.release(path)
        os.unlink(path)

    def fsync_dir(self, path: Path) -> None:
        """Make the directory's names durable; a file system that refuses this cannot hold a log."""
        sync_path(path)
