"""Paths that stay with their files, whatever gets their names later.

`Pins` keeps descriptors of some directories and files. Its paths print as their names, but the
system gets them as `/proc/self/fd/N/rest`, from the nearest pinned one. Unlike `dir_fd`, that also
works for LMDB. Without /proc the system gets the name, right after a check that it still fits.

Derive paths with `/`, `parent` or `with_name`: `str(path)` and `Path(path)` are only the name.
The functions do nothing for other paths, so that offline tools can share a member's code.
"""

from __future__ import annotations

import atexit
import errno
import os
import posix
import stat
from contextlib import contextmanager, suppress
from pathlib import Path, PosixPath
from threading import Event, Lock, Thread
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Self

from pykvd.common.forks import OpenFile
from pykvd.common.platforms import open_descriptor

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

#: Seconds between two checks that the files which are kept open have not been moved, removed or
#: replaced.
CHECK_S = 0.25
DESCRIPTORS = "/proc/self/fd"
#: The error numbers that show that a file is gone; others, such as a missing permission, do not.
_GONE = {errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE}


class LostError(OSError):
    """A file or directory that pykvd keeps open (pinned) was moved, removed or replaced."""

    def __str__(self) -> str:
        # Show only the message, even after `shutil` has set a `filename` on this error.
        return str(self.args[0])


class _Pin(NamedTuple):
    """A descriptor that keeps a file or directory open, with its `stat` result at opening."""

    file: OpenFile
    """The open descriptor, which keeps the inode's number from reuse; -1 if opening failed."""
    alias: str
    """The file's path below /proc/self/fd; empty without /proc."""

    @classmethod
    def open(cls, path: str) -> Self:
        status = os.stat(path)
        descriptor = -1
        alias = ""
        with suppress(OSError):
            descriptor = open_descriptor(path, getattr(os, "O_PATH", os.O_NONBLOCK))
            status = os.fstat(descriptor)
            link = f"{DESCRIPTORS}/{descriptor}{'/.' if stat.S_ISDIR(status.st_mode) else ''}"
            alias = link if os.path.samestat(os.stat(link), status) else ""
        return cls(OpenFile(descriptor, status), alias)

    def loss(self, name: Path) -> LostError | None:
        """Return an error if the pinned file was moved, removed or replaced; else None."""
        try:
            # Call `posix` directly, because the tests of a host program may patch `os.stat`.
            found = posix.stat(name)
        except OSError as error:
            if error.errno not in _GONE:
                return None
            change = "moved" if self._present().st_nlink else "removed"
        else:
            # Compare with the current status too: an overlay file system may give a file another
            # inode number at its first change.
            if any(os.path.samestat(found, each) for each in (self.file.status, self._present())):
                return None
            change = "replaced"
        return LostError(f"{name} was {change} while it was in use")

    def _present(self) -> os.stat_result:
        with suppress(OSError):
            return posix.fstat(self.file.descriptor)
        return self.file.status


class Pins:
    """Keeps files and directories open until `close`, so that paths follow them if they move.

    Any thread may use its paths.
    """

    def __init__(self) -> None:
        #: The open descriptor (pin) that is kept for each path; None if the file does not exist
        #: yet.
        self._pinned: dict[Path, _Pin | None] = {}
        self._closed = False
        #: Each `Pins` object has its own subclass of PinnedPath, which refers back to it: in Python
        #: 3.11 a derived path, such as `path / name`, inherits only the class and no attributes.
        self.path: type[Path] = type("PinnedPath", (PinnedPath,), {"pins": self})

    def pin(self, path: Path | str) -> Path:
        """Keep a file open, now or once it exists; return a path that follows it if it moves."""
        self._pinned.setdefault(name := Path(path), None)
        self._locate(name)
        return self.path(name)

    def loss(self, top: Path | None = None) -> LostError | None:
        """Return an error for the outermost open file that was moved, removed or replaced.

        With `top`, only that path and those below it are checked.
        """
        for name, pinned in self._below(top):
            # Report the file as lost only if it is still kept open: another thread may have
            # released it and deleted it on purpose meanwhile.
            if pinned and (error := pinned.loss(name)) and self._pinned.get(name) is pinned:
                return error
        return None

    @contextmanager
    def watching(self, on_loss: Callable[[LostError], object]) -> Iterator[None]:
        """Call `on_loss` once if a file kept open is moved, removed or replaced in the block.

        The checks run in a thread, because a disk may hang.
        """
        # Wait on a Lock, not an Event: an Event makes a new lock at each wait, and if gevent has
        # patched `threading` by then, that lock would crash the interpreter's exit.
        running = Lock()
        running.acquire()
        # Stop reporting lost files once the interpreter exits, because the exit itself removes the
        # temporary directory of a server that was not closed.
        exiting = Event()
        atexit.register(exiting.set)

        def watch() -> None:
            while not running.acquire(timeout=CHECK_S):
                if (error := self.loss()) and not exiting.is_set():
                    on_loss(error)
                    return

        thread = Thread(target=watch, name="pykvd-directory", daemon=True)
        thread.start()
        try:
            yield
        finally:
            atexit.unregister(exiting.set)
            running.release()
            thread.join()

    def close(self) -> None:
        """Release everything; a thread that still uses one of the paths gets LostError."""
        self._closed = True
        self._release(None)

    def _below(self, top: Path | None) -> list[tuple[Path, _Pin | None]]:
        items = self._pinned.copy().items()
        return sorted(each for each in items if not top or each[0].is_relative_to(top))

    def _release(self, top: Path | None) -> None:
        for name, _ in self._below(top):
            if pinned := self._pinned.pop(name, None):
                pinned.file.close()

    def _locate(self, name: Path) -> str:
        """Return the path that system calls must use for `name`. Raises LostError."""
        if not (pinned := self._pinned.get(name)):
            if self._closed:
                raise LostError(f"{name} is no longer in use")
            path = str(Path(self._locate(name.parent), name.name) if name.name else name)
            if name not in self._pinned:
                return path
            try:
                pinned = self._pinned[name] = _Pin.open(path)
            except OSError:
                return path
        alias = pinned.alias if pinned.file.is_open() else ""
        if not alias and (error := pinned.loss(name)):
            raise error
        return alias or str(name)


class _SystemPath(str):  # noqa: SLOT000
    """A path for system calls that prints as the original name, as in an OSError's text."""

    name: str

    def __repr__(self) -> str:
        return repr(self.name)

    def __format__(self, spec: str) -> str:
        return format(self.name, spec)


class PinnedPath(PosixPath):
    """A path whose system calls reach the file that `Pins` keeps open, or raise LostError."""

    pins: ClassVar[Pins]

    def __fspath__(self) -> str:
        path = _SystemPath(self.pins._locate(Path(self)))
        path.name = str(self)
        return path

    def iterdir(self) -> Generator[Self]:
        """List the directory as pinned paths; from Python 3.13 on, `Path` would list by name."""
        return (self / name for name in os.listdir(self))

    def glob(self, pattern: str, **options: Any) -> Generator[Self]:
        """Match a pattern below the pinned directory, and yield pinned paths."""
        top = Path(os.fspath(self))
        return (self / each.relative_to(top) for each in top.glob(pattern, **options))


def pin(*paths: Path) -> None:
    """Keep these files open too, so that their paths follow them if moved. Raises LostError."""
    for path in paths:
        if isinstance(path, PinnedPath):
            path.pins.pin(path)


def verify(top: Path) -> None:
    """Raise LostError if a pinned file at or below `top` was moved, removed or replaced."""
    if isinstance(top, PinnedPath) and (error := top.pins.loss(top)):
        raise error


def release(top: Path) -> None:
    """Stop keeping the files at or below `top` open, as needed before a rename or deletion.

    Raises LostError if one of them was already moved, removed or replaced.
    """
    verify(top)
    if isinstance(top, PinnedPath):
        top.pins._release(top)
