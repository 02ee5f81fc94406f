"""Checks a data file and builds its index while it is still being received."""

from contextlib import suppress
from pathlib import Path
from threading import Condition, Thread

from pykvd.store.mvcc.loading import Loaded


class IncomingSnapshot:
    """Checks and indexes a snapshot on a thread, while the snapshot is still being received.

    It reads just behind the file's writer, from what is still in the page cache.
    """

    def __init__(self, file: Path, size: int) -> None:
        """Start reading `file`, which will have `size` bytes when it is complete."""
        self.file = file
        self._changed = Condition()
        self._arrived = 0
        self._closed = False
        self._loaded: Loaded | None = None
        self._reader = Thread(target=self._read, args=(size,), name="pykvd-arriving", daemon=True)
        self._reader.start()

    def grown(self, size: int) -> None:
        """Note that the first `size` bytes are written, and will not change."""
        with self._changed:
            self._arrived = size
            self._changed.notify()

    def close(self) -> None:
        """Stop reading, and drop the index."""
        with self._changed:
            self._closed = True
            self._loaded = None
            self._changed.notify()

    def result(self) -> Loaded | None:
        """Wait until the whole file is read; None if that has failed."""
        self._reader.join()
        return self._loaded

    def _read(self, size: int) -> None:
        loaded = Loaded()
        # Ignore errors here: the bytes may be from a transfer that is failing. If the transfer
        # succeeds, reading the file again raises the error.
        with suppress(Exception):
            loaded.read(self.file, size=size, wait=self._wait)
            with self._changed:
                self._loaded = None if self._closed else loaded

    def _wait(self, size: int) -> int:
        with self._changed:
            self._changed.wait_for(lambda: self._closed or self._arrived >= size)
            if self._closed:
                raise EOFError
            return self._arrived
