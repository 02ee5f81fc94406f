"""A model of what has been synced below one directory, by all threads of this process.

A sync copies a file's content, or a directory's names, into the model. LMDB syncs in C, so one of
its commits counts as a sync if the flags of the open environment say that it is one.
"""

import fcntl
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import lmdb
import pytest

#: By inode: the content of a file, or the inodes of a directory by name.
Image = dict[int, bytes | dict[str, int]]
#: Lock files, which every start makes anew.
LOCKS = {"LOCK", "lock.mdb"}


class Disk:
    """`root` is an empty directory."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.root = root
        #: What was durable after each sync.
        self.images: list[Image] = [{root.stat().st_ino: {}}]
        #: What was renamed before it was synced.
        self.renamed_early: list[str] = []
        self.before_sync: Callable[[Path], object] = lambda _: None
        self._lock = threading.RLock()
        #: Open descriptors keep the file system from using an inode's number again.
        self._pinned: dict[int, int] = {}
        patch.delattr(fcntl, "F_FULLFSYNC", raising=False)
        for name in ("fsync", "fdatasync"):
            patch.setattr(os, name, lambda fd: self.sync(os.fstat(fd).st_ino), raising=False)
        for name in ("rename", "replace"):
            patch.setattr(os, name, partial(self._rename, getattr(os, name)))
        patch.setattr(os, "pwritev", partial(self._pwritev, os.pwritev))
        patch.setattr(lmdb, "open", partial(_Environment, self))

    def close(self) -> None:
        for descriptor in self._pinned.values():
            os.close(descriptor)

    def sync(self, inode: int) -> None:
        if path := self._find(inode):
            self.before_sync(path)
            with self._lock:
                if inode not in self._pinned:
                    self._pinned[inode] = os.open(path, os.O_RDONLY)
                self.images.append(self.images[-1] | {inode: _content(path)})

    def unsynced(self, top: Path | None = None) -> list[str]:
        """The names and contents in `top` that a power cut may take away."""
        path = top or self.root
        now, synced = _content(path), self.images[-1].get(path.stat().st_ino)
        if isinstance(now, bytes):
            # The log fills its file with zeros ahead of its records.
            same = now == (synced or b"").ljust(len(now), b"\0")
            return [] if same else [f"content of {path}"]
        lost = [f"name of {path / name}" for name, _ in now.items() - (synced or {}).items()]
        return lost + [each for name in now for each in self.unsynced(path / name)]

    def names(self, directory: Path) -> set[str]:
        """The names that a directory had at its last sync."""
        return set(self.images[-1].get(directory.stat().st_ino, ()))

    def after_power_cut(self, target: Path, image: Image | None = None) -> Path:
        """Fill the new directory `target` with what was synced, and nothing else."""
        _write(image or self.images[-1], self.root.stat().st_ino, target)
        return target

    @contextmanager
    def stalled(self, path: Path) -> Iterator[threading.Event]:
        """Syncs of `path` wait for the end of the block; the event is set when one does."""
        waiting, over = threading.Event(), threading.Event()

        def stall(synced: Path) -> None:
            if synced == path:
                waiting.set()
                over.wait()

        self.before_sync = stall
        try:
            yield waiting
        finally:
            over.set()

    def _find(self, inode: int) -> Path | None:
        with self._lock:
            for directory, _, files in os.walk(self.root):
                for path in (Path(directory, name) for name in (".", *files)):
                    with suppress(FileNotFoundError):
                        if path.stat().st_ino == inode:
                            return path
        return None

    def _rename(self, real, source, target) -> None:
        with self._lock:
            if Path(source).resolve().is_relative_to(self.root):
                self.renamed_early += self.unsynced(Path(source))
            real(source, target)

    def _pwritev(self, real, descriptor, buffers, offset, flags=0) -> int:
        size, inode = real(descriptor, buffers, offset), os.fstat(descriptor).st_ino
        if flags & getattr(os, "RWF_DSYNC", 0) and self._find(inode):
            with self._lock:
                old = self.images[-1].get(inode, b"").ljust(offset, b"\0")
                new = old[:offset] + b"".join(buffers)[:size] + old[offset + size :]
                self.images.append(self.images[-1] | {inode: new})
        return size


class _Environment:
    """A real LMDB environment that reports its synced commits."""

    def __init__(self, disk: Disk, path: bytes, **options) -> None:
        self._disk, self._real = disk, lmdb.Environment(path, **options)
        self._inode = os.stat(path + b"/data.mdb" if options["subdir"] else path).st_ino

    def __getattr__(self, name: str):
        return getattr(self._real, name)

    def begin(self, *args, **options):
        transaction = self._real.begin(*args, **options)
        return self._committing(transaction) if options.get("write") else transaction

    @contextmanager
    def _committing(self, transaction):
        before = self._real.info()["last_txnid"]
        with transaction:
            yield transaction
        flags, has_written = self._real.flags(), self._real.info()["last_txnid"] > before
        if has_written and flags["sync"] and flags["metasync"] and not flags["map_async"]:
            self._disk.sync(self._inode)


def _content(path: Path) -> bytes | dict[str, int]:
    if not path.is_dir():
        return path.read_bytes()
    names = {}
    for name in set(os.listdir(path)) - LOCKS:
        with suppress(FileNotFoundError):
            names[name] = (path / name).stat().st_ino
    return names


def _write(image: Image, inode: int, path: Path) -> None:
    content = image.get(inode)
    if isinstance(content, bytes):
        path.write_bytes(content)
    elif content is not None:
        path.mkdir()
        for name, child in content.items():
            _write(image, child, path / name)
