"""Real files that lose on a crash what a real disk may lose.

The model is that of `tests.harness.memory_filesystem`: of what was written since a file's last sync
each sector is there or not, and the changes of names since the last `fsync_dir` are there up to one
of them. What may be lost is remembered and taken back at the crash, so that the
product's own code can look at the files by any way at any time.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NamedTuple

from pykvd.store.wal.filesystem import OsFileSystem
from tests.harness.memory_filesystem import SECTOR_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path
    from random import Random


class _Unsynced(NamedTuple):
    """What a file was at its last sync: its size, and the sectors that were written since."""

    size: int
    sectors: dict[int, bytes]


class LossyFiles(OsFileSystem):
    """A `FileSystem`. Nothing is really synced: only `crash` loses data."""

    def __init__(self) -> None:
        super().__init__()
        self._paths: dict[int, Path] = {}
        self._unsynced: dict[Path, _Unsynced] = {}
        #: Sectors whose sync failed. As on Linux, later syncs skip them until they are rewritten.
        self._dropped: dict[Path, dict[int, bytes]] = {}
        #: How to take back each change of a name since the last `fsync_dir`.
        self._names: list[Callable[[], object]] = []
        #: Called with "write", "sync" or "name" before such an operation; it may raise OSError.
        self.check: Callable[[str], None] = lambda _: None

    def crash(self, rng: Random) -> None:
        """Power off: keep a random part of what was not synced, and close all files."""
        for fd in self._paths:
            os.close(fd)
        self._paths.clear()
        for path in sorted(self._unsynced):
            _tear(path, self._unsynced[path], rng)
        self._unsynced.clear()
        for path, sectors in sorted(self._dropped.items()):
            if path.exists():
                _tear(path, _Unsynced(path.stat().st_size, sectors), rng)
        self._dropped.clear()
        lost = len(self._names) - rng.randint(0, len(self._names))
        for _ in range(lost):
            self._names.pop()()
        self._names.clear()

    def forget(self) -> None:
        """Close all files and take nothing back: the directory is about to be replaced."""
        self._unsynced.clear()
        self._dropped.clear()
        self._names.clear()
        for fd in self._paths:
            os.close(fd)
        self._paths.clear()

    def open(self, path: Path, *, create: bool) -> int:
        """See `FileSystem`."""
        if create:
            self.check("name")
        fd = super().open(path, create=create)
        self._paths[fd] = path
        if create:
            self._names.append(lambda: path.unlink(missing_ok=True))
        return fd

    def close(self, fd: int) -> None:
        """See `FileSystem`."""
        if self._paths.pop(fd, None) is not None:
            super().close(fd)

    def pwritev(
        self, fd: int, buffers: Sequence[bytes], offset: int, *, durable: bool = False
    ) -> int:
        """See `FileSystem`."""
        self._remember(fd, offset, offset + sum(map(len, buffers)))
        try:
            self.check("write")
        except OSError:
            whole = b"".join(buffers)
            os.pwrite(fd, whole[: len(whole) // 2], offset)
            raise
        written = os.pwritev(fd, buffers, offset)
        if durable:
            self.fdatasync(fd)
        return written

    def truncate(self, fd: int, size: int) -> None:
        """See `FileSystem`."""
        self._remember(fd, size, os.fstat(fd).st_size)
        super().truncate(fd, size)

    def _remember(self, fd: int, start: int, end: int) -> None:
        unsynced = self._unsynced.setdefault(self._paths[fd], _Unsynced(os.fstat(fd).st_size, {}))
        dropped = self._dropped.get(self._paths[fd], {})
        for sector in range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
            if sector in dropped:
                unsynced.sectors[sector] = dropped.pop(sector)
            elif sector not in unsynced.sectors:
                unsynced.sectors[sector] = os.pread(fd, SECTOR_BYTES, sector * SECTOR_BYTES)

    def fdatasync(self, fd: int) -> None:
        """See `FileSystem`."""
        path = self._paths[fd]
        try:
            self.check("sync")
        except OSError:
            if unsynced := self._unsynced.get(path):
                self._dropped.setdefault(path, {}).update(unsynced.sectors)
                unsynced.sectors.clear()
            raise
        self._unsynced.pop(path, None)

    def rename(self, source: Path, target: Path) -> None:
        """See `FileSystem`."""
        self.check("name")
        super().rename(source, target)
        if source in self._unsynced:
            self._unsynced[target] = self._unsynced.pop(source)
        if source in self._dropped:
            self._dropped[target] = self._dropped.pop(source)
        self._paths = {fd: target if at == source else at for fd, at in self._paths.items()}
        self._names.append(lambda: target.rename(source))

    def unlink(self, path: Path) -> None:
        """See `FileSystem`."""
        content = path.read_bytes()
        super().unlink(path)
        self._unsynced.pop(path, None)
        self._dropped.pop(path, None)
        self._names.append(lambda: path.write_bytes(content))

    def fsync_dir(self, path: Path) -> None:
        """See `FileSystem`; one journal for all directories, as ext4 has it."""
        self.check("sync")
        self._names.clear()


def _tear(path: Path, before: _Unsynced, rng: Random) -> None:
    """Take back a random part of the sectors, and perhaps the growth of the file."""
    keep = rng.choice((0.0, 0.5, 0.9, 1.0))
    with path.open("r+b") as file:
        size = rng.choice((before.size, file.seek(0, os.SEEK_END)))
        for sector in sorted(before.sectors):
            if rng.random() >= keep:
                file.seek(sector * SECTOR_BYTES)
                file.write(before.sectors[sector].ljust(SECTOR_BYTES, b"\0"))
        file.truncate(size)
