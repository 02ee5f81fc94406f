"""Downloads the next objects while one is in use, since round trips dominate for small ones."""

from collections import deque
from collections.abc import Iterable, Iterator
from queue import SimpleQueue
from threading import Thread

from pykvd.store.archive.container import BLOCK_BYTES
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive

#: How many archived objects are downloaded before they are needed. Only the first block of a large
#: object is downloaded early, which bounds the memory.
OBJECTS_AHEAD = 16


def read_ahead(archive: Archive, names: Iterable[Name]) -> Iterator[tuple[Name, Iterable[bytes]]]:
    """Yield each object's name and content in order, downloading the next ones meanwhile.

    Iterating over the content raises as `Archive.read` does.
    """
    started: deque[tuple[Name, _Download]] = deque()
    work: SimpleQueue[_Download | None] = SimpleQueue()
    try:
        for name in names:
            download = _Download(archive.read(name))
            work.put(download)
            started.append((name, download))
            if len(started) > OBJECTS_AHEAD:
                yield started.popleft()
            else:
                # Use daemon threads: Python waits for an executor at exit, so an object store that
                # does not respond would delay Ctrl-C.
                Thread(target=_serve, args=(work,), name="pykvd-read-ahead", daemon=True).start()
    finally:
        for _ in range(OBJECTS_AHEAD):
            work.put(None)
    while started:
        yield started.popleft()


class _Download:
    """The download of one object: a thread reads its beginning, and the consumer the rest."""

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._rest = blocks
        self._beginning: list[bytes] = []
        self._outcome: SimpleQueue[BaseException | None] = SimpleQueue()

    def begin(self) -> None:
        """Read the first block, or all of a smaller object."""
        try:
            for block in self._rest:
                self._beginning.append(block)
                if sum(map(len, self._beginning)) >= BLOCK_BYTES:
                    break
        # Keep a download's error for the reader, so that it is raised only if the object is used.
        except BaseException as error:  # noqa: BLE001
            self._outcome.put(error)
        else:
            self._outcome.put(None)

    def __iter__(self) -> Iterator[bytes]:
        error = self._outcome.get()
        if error:
            raise error
        yield from self._beginning
        yield from self._rest


def _serve(work: SimpleQueue[_Download | None]) -> None:
    while download := work.get():
        download.begin()
