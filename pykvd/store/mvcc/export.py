"""Streams the state of a store at one moment as a compacted data file, without a file on disk.

A read transaction keeps the pages of that moment. Later writes cannot reuse them, so the file grows
while a slow reader reads. `Backend` ends an export that takes too much space.
"""

import asyncio
import os
import shutil
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
)
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import BinaryIO

import lmdb

from pykvd.common.histogram import Histogram, timing
from pykvd.common.shield import shield
from pykvd.common.system import sync_data, sync_file, widen_pipe

#: The first pages of a file, which do not belong to a table.
META_PAGES = 2
#: Bytes that LMDB may write ahead of the reader, and bytes read at once.
PIPE_BYTES = 1 << 20
#: Bytes of a copy that are synced together: one sync of gigabytes delays the log's.
SYNC_BYTES = 16 << 20
#: Growth of the store's file, in bytes, that an export may cause whatever the size of the store.
GROWTH_BYTES = 256 << 20


class ExportEndedError(OSError):
    """The export was ended to protect the store or the receiver; the text says why."""


def measure(
    environment: lmdb.Environment, tables: Iterable[lmdb._Database], transaction: lmdb.Transaction
) -> tuple[int, int]:
    """`(bytes of the file, bytes of it in use)`; a compacted copy has the latter."""
    main = environment.stat()
    used = main["branch_pages"] + main["leaf_pages"] + main["overflow_pages"]
    for table in tables:
        stat = transaction.stat(table)
        used += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    page = main["psize"]
    return (environment.info()["last_pgno"] + 1) * page, (used + META_PAGES) * page


def copy_file(environment: lmdb.Environment, file: Path) -> None:
    """Write a compacted copy of an environment, synced. Raises lmdb.Error, OSError.

    LMDB's own `copy` waits for the disk after each megabyte, which can take five times as long.
    """
    reading, writing = os.pipe()
    widen_pipe(writing, PIPE_BYTES)

    def produce() -> None:
        with open(writing, "wb"):
            environment.copyfd(writing, compact=True)

    # After an error the pipe is closed first, which ends the thread.
    with ThreadPoolExecutor(1, "pykvd-copy") as pool, open(reading, "rb") as source:
        producing = pool.submit(produce)
        with file.open("xb") as target:
            while piece := source.read(PIPE_BYTES):
                target.write(piece)
                if target.tell() % SYNC_BYTES == 0:
                    sync_data(target.fileno())
            producing.result()
            target.flush()
            sync_file(target.fileno())


class Export:
    """An export; each `open` starts a new reader at its beginning, one at a time."""

    def __init__(
        self,
        path: Path,
        environment: lmdb.Environment,
        tables: Mapping[str, lmdb._Database],
        released: Callable[[], None],
    ) -> None:
        """Export the state of the last commit. Create it on the thread that commits.

        `path` is the directory of the environment; `released` is called by `close`.
        """
        self._environment = environment
        self._tables = tables
        self._released = released
        self._transaction = environment.begin()
        self.total, self.size = measure(environment, tables.values(), self._transaction)
        """Bytes of the store's file, and of the export."""
        #: Exports with equal identity have equal bytes.
        self.identity = (str(path), self._transaction.id(), self.size)
        room = shutil.disk_usage(path).free // 2
        self._growth_allowed = min(room, max(GROWTH_BYTES, self.total // 4))
        self._reader: BinaryIO | None = None
        self._thread: Thread | None = None
        self._scope: asyncio.Timeout | None = None
        self._reason = ""

    def table(self, name: str) -> dict[bytes, bytes]:
        """The entries of one of the small tables."""
        return dict(self.entries(name))

    def entries(self, name: str) -> Iterator[tuple[bytes, bytes]]:
        """The same, one at a time; not while a reader is open."""
        with self._transaction.cursor(self._tables[name]) as cursor:
            yield from cursor

    def newest(self) -> int:
        """The highest record id; 0 if there is no record."""
        with self._transaction.cursor(self._tables["kv"]) as cursor:
            return int.from_bytes(cursor.key(), "big") if cursor.last() else 0

    def count(self, table: str = "kv") -> int:
        """The number of records, or of a table's entries."""
        return self._transaction.stat(self._tables[table])["entries"]

    def records(self) -> Iterator[tuple[int, bytes]]:
        """All records with their ids; not while a reader is open."""
        for key, value in self._transaction.cursor(self._tables["kv"]):
            yield int.from_bytes(key, "big"), value

    def open(self) -> BinaryIO:
        """A file with `size` bytes; it ends early if the store cannot be read."""
        self._stop()
        reading, writing = os.pipe()
        widen_pipe(writing, PIPE_BYTES)
        self._reader = os.fdopen(reading, "rb", buffering=PIPE_BYTES)
        self._thread = Thread(target=self._write, args=(writing,), name="pykvd-export", daemon=True)
        self._thread.start()
        return self._reader

    def _write(self, descriptor: int) -> None:
        # The reader has either closed the pipe, or will see the error as an early end.
        with suppress(lmdb.Error):
            self._environment.copyfd(descriptor, compact=True, txn=self._transaction)
        os.close(descriptor)

    def _stop(self) -> None:
        """End the thread by closing the pipe to which it writes."""
        if self._reader and self._thread:
            self._reader.close()
            self._thread.join()

    def close(self) -> None:
        """Release the pages for the store; may be repeated."""
        released, self._released = self._released, lambda: None
        self._stop()
        self._transaction.abort()
        released()

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Cancel the block when the export is ended; it then raises ExportEndedError."""
        if self._reason:
            raise ExportEndedError(self._reason)
        try:
            async with asyncio.timeout(None) as self._scope:
                yield
        except TimeoutError:
            if not self._reason:
                raise
            raise ExportEndedError(self._reason) from None

    def check_growth(self, total: int, in_use: int) -> None:
        """End the export if the store's file has grown too much because of it.

        Only growth by unused pages can be its fault.
        """
        unused = (total - in_use) - (self.total - self.size)
        held = min(total - self.total, unused)
        if held > self._growth_allowed and not self._reason:
            self.end(f"the receiver is too slow: the store has grown by {held} bytes")

    def end(self, reason: str) -> None:
        """Cancel the block in `limited`, now or when it begins; may be repeated."""
        if not self._reason:
            self._reason = reason
            if self._scope:
                self._scope.reschedule(0)


@asynccontextmanager
async def exporting(
    open_export: Coroutine[object, object, Export],
    check: Callable[[Export], Awaitable[None]],
    close_export: Callable[[Export], None],
    seconds: Histogram,
) -> AsyncIterator[Export]:
    """An export for the length of a block, which is cancelled if the export has to end."""

    def abandon(opening: asyncio.Future[Export]) -> None:
        if not opening.cancelled() and not opening.exception():
            close_export(opening.result())

    with timing(seconds):
        opening = asyncio.ensure_future(open_export)
        try:
            export = await shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(abandon)
            raise
        try:
            async with export.limited():
                await check(export)
                yield export
        finally:
            close_export(export)
