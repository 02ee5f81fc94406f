"""Streams the state of a store at one moment as a compacted data file, without a file on disk.

A read transaction keeps the pages of that moment. Later writes cannot reuse them, so the file grows
while a slow reader reads. `ExportSpill` then takes the bytes to temporary files; if it cannot,
`Backend` ends an export that takes too much space.
"""

import io
import os
import shutil
import threading
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, cast

import lmdb

from pykvd.common.histogram import Histogram, timing
from pykvd.common.pacing import Pacer
from pykvd.common.system import sync_file
from pykvd.store.mvcc.backend.contents import Contents
from pykvd.store.mvcc.backend.copying import copy_of
from pykvd.store.mvcc.backend.packing import PackedCopy
from pykvd.store.mvcc.backend.spool import EvictedError
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import META_PAGES, Meta, current_meta

if TYPE_CHECKING:
    import asyncio

#: An export is copied to a file in chunks of this many bytes.
PIPE_BYTES = 1 << 20
#: An export may make the store's file grow by this many bytes, however small the store is.
GROWTH_BYTES = 256 << 20
_MISCOUNTED = "its pages are not those that it has counted"


class ExportEndedError(OSError):
    """The export has failed, or was ended to protect the store or the receiver."""


class ExportInTheWayError(ExportEndedError):
    """An export was ended because the store needed its space; a new export may succeed."""


def measure(
    environment: lmdb.Environment, tables: Iterable[lmdb._Database], transaction: lmdb.Transaction
) -> tuple[int, int]:
    """Return the size of the store's file, and the bytes in use, which is an export's size."""
    main = environment.stat()
    used = main["branch_pages"] + main["leaf_pages"] + main["overflow_pages"]
    for table in tables:
        stat = transaction.stat(table)
        used += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
    page = main["psize"]
    return (environment.info()["last_pgno"] + 1) * page, (used + META_PAGES) * page


def corrupt(path: Path, reason: str) -> ExportEndedError:
    """The error for a copy of a corrupt store."""
    return ExportEndedError(f"the store in {path} is corrupt: {reason}")


def _ended(_: Exception | None) -> OSError:
    return ExportEndedError("the copy was ended")


class Pipe(io.BufferedIOBase):
    """A readable file over an iterator of byte `pieces`; every export is read through one.

    `read` gives out the last bytes only if there are exactly `size` and `pieces` has ended.
    Otherwise it raises what `failed` makes of the iterator's error, or of None for another size.

    Another thread may close the pipe. A `read` then fails whatever it has found: its source is
    gone.
    """

    def __init__(
        self, pieces: Iterator[bytes], size: int, failed: Callable[[Exception | None], OSError]
    ) -> None:
        self._pieces = pieces
        self._size = self._left = size
        self._failed = failed
        self._rest = memoryview(b"")
        self._error: OSError | None = None
        self._reading = threading.Lock()

    @property
    def position(self) -> int:
        """The bytes that were read, including those of a `read` in progress."""
        return self._size - self._left

    def switch(self, source: Callable[[int], Iterator[bytes]]) -> None:
        """Continue reading from `source(position)` instead; blocks while a `read` is running."""
        with self._reading:
            if not self.closed:
                self._pieces = source(self.position)
                self._rest = memoryview(b"")

    def read(self, size: int | None = -1, /) -> bytes:
        """The next `size` bytes, or all that are left. Raises OSError."""
        with self._reading:
            return self._read(size)

    def _read(self, size: int | None) -> bytes:
        self._check()
        wanted = self._left if size is None or size < 0 else min(size, self._left)
        self._left -= wanted
        try:
            taken = self._take(wanted)
            if len(taken) != wanted or (not self._left and self._take(1)):
                self._error = self._failed(None)
        except Exception as error:  # noqa: BLE001
            # Any error of the source becomes an OSError, which `read` then raises.
            self._error = self._failed(error)
        self._check()
        return taken

    def close(self) -> None:
        """Close the pipe and drop its source; errors of the source no longer count."""
        super().close()
        self._pieces = iter(())
        self._failed = _ended
        # Drop the stored error, whose traceback refers to this pipe and would form a reference
        # cycle.
        self._error = None

    def _check(self) -> None:
        if self.closed:
            raise _ended(None)
        if self._error:
            raise self._error

    def _take(self, size: int) -> bytes:
        parts = []
        while len(self._rest) < size:
            parts.append(self._rest)
            size -= len(self._rest)
            piece = next(self._pieces, None)
            self._rest = memoryview(piece or b"")
            if piece is None:
                break
        parts.append(self._rest[:size])
        self._rest = self._rest[size:]
        return b"".join(parts)


class Export:
    """The store's state at one commit, readable as a compacted data file.

    Each `open` starts a new reader at the beginning; only one reader is open at a time.
    """

    def __init__(
        self, environment: lmdb.Environment, contents: Contents, released: Callable[[], None]
    ) -> None:
        """Export the state of the last commit. Create it on the thread that commits.

        `released` is called by `release`.
        """
        self._contents = contents
        self.path = path = contents.file.parent
        self._released = released
        self._damage = ""
        with ExitStack() as undo:
            self._file = undo.enter_context(contents.file.open("rb", buffering=0))
            self._transaction = environment.begin()
            undo.callback(self._transaction.abort)
            self._meta = self._read_meta()
            undo.pop_all()
        self.total, self.size = measure(environment, contents.tables.values(), self._transaction)
        """Bytes of the store's file, and of the export."""
        #: Identifies the export's content: two exports with the same value have the same bytes.
        self.identity = (str(path), self._transaction.id(), self.size)
        half_free = shutil.disk_usage(path).free // 2
        self.growth_allowed = min(half_free, max(GROWTH_BYTES, self.total // 4))
        #: The reader that `open` has returned last.
        self.reader: Pipe | None = None
        #: Set once the export is spilled to temporary files: a function that yields the export's
        #: bytes from a position on.
        self.source: Callable[[int], Iterator[bytes]] | None = None
        self._beside: Pipe | None = None
        self._scope: asyncio.Timeout | None = None
        self._reason = ""

    def _read_meta(self) -> Meta:
        try:
            meta = current_meta(self._contents.file, self._file.fileno())
        except StoreDamagedError as error:
            raise self._failed(error) from None
        if meta.transaction != self._transaction.id():
            raise self._failed(None)
        return meta

    def table(self, name: str) -> dict[bytes, bytes]:
        """The entries of one of the small tables."""
        return dict(self._contents.table(self._transaction, name))

    def newest(self) -> int:
        """The highest record id; 0 if there is no record."""
        return self._contents.newest(self._transaction)

    def open(self) -> BinaryIO:
        """Open the export as a file of `size` bytes, and close the previous reader.

        If the bytes are bad, `read` raises ExportEndedError before their end.
        """
        self._stop()
        self.reader = Pipe(self.source(0), self.size, self._failed) if self.source else self._copy()
        return cast("BinaryIO", self.reader)

    def open_beside(self) -> Pipe:
        """Open a second reader of the export, valid until `release`. Raises OSError."""
        self._beside = self._copy()
        return self._beside

    def _copy(self) -> Pipe:
        if self._damage:
            raise corrupt(self.path, self._damage)
        if self._file.closed:
            raise _ended(None)
        descriptor = self._file.fileno()
        pieces = copy_of(self._contents.file, descriptor, os.fstat(descriptor).st_size, self._meta)
        return Pipe(pieces, self.size, self._failed)

    def save(self, file: Path, before_write: Callable[[int], None]) -> None:
        """Write the export to a new file, with full pages, and sync the file.

        `before_write` gets the size of each piece. Raises OSError.
        """
        source = self._file.fileno()
        copy = PackedCopy(self._contents.file, source, os.fstat(source).st_size, self._meta)
        with file.open("xb") as target:
            pacer = Pacer(target.fileno())
            for piece in self._pieces_of(copy):
                before_write(len(piece))
                pacer.write(piece)
            target.write(copy.head())
            target.flush()
            sync_file(target.fileno())

    def _pieces_of(self, copy: PackedCopy) -> Iterator[bytes]:
        try:
            yield from copy.pieces()
        except Exception as error:  # noqa: BLE001
            # Any error while copying becomes an OSError for the caller.
            raise self._failed(error) from None

    def _failed(self, error: Exception | None) -> ExportEndedError:
        if isinstance(error, EvictedError):
            return ExportInTheWayError(f"the receiver is too slow: {error}")
        if error is not None and not isinstance(error, StoreDamagedError):
            reason = "out of memory" if isinstance(error, MemoryError) else error
            return ExportEndedError(f"the store in {self.path} cannot be copied: {reason}")
        self._damage = _MISCOUNTED if error is None else error.reason
        self._contents.damaged(self._damage)
        return corrupt(self.path, self._damage)

    def _stop(self) -> None:
        if self.reader:
            self.reader.close()

    def close(self) -> None:
        """Close the export's reader and release its pages; safe to call twice."""
        self._stop()
        self.source = None
        self.release()

    def release(self) -> None:
        """Let the store reuse the export's pages; safe to call twice."""
        released, self._released = self._released, lambda: None
        if self._beside:
            # Close the export's additional reader (`open_beside`) before LMDB may reuse the pages,
            # or that reader would report overwritten pages as corruption.
            self._beside.close()
        self._file.close()
        self._transaction.abort()
        released()

    @asynccontextmanager
    async def limited(self) -> AsyncIterator[None]:
        """Run a `with` block that is cancelled with ExportInTheWayError if the export is ended."""
        # Import asyncio only here, so that `snapshot status` starts without loading it.
        import asyncio  # noqa: PLC0415

        if self._reason:
            raise ExportInTheWayError(self._reason)
        try:
            async with asyncio.timeout(None) as self._scope:
                yield
        except TimeoutError:
            if not self._reason:
                raise
            raise ExportInTheWayError(self._reason) from None
        finally:
            # Break a reference cycle: the timeout refers to the task, whose error may refer to this
            # export.
            self._scope = None

    def growth(self, total: int, in_use: int) -> int:
        """Return the bytes that the store's file grew because this export prevents page reuse."""
        return min(total - self.total, (total - in_use) - (self.total - self.size))

    def check_growth(self, total: int, in_use: int) -> None:
        """End the export if the store's file has grown too much because of it."""
        if (growth := self.growth(total, in_use)) > self.growth_allowed:
            self.end(f"the receiver is too slow: the store has grown by {growth} bytes")

    def end(self, reason: str) -> None:
        """Abort the export for `reason`, cancelling the `with` block that uses it.

        That is the block in `limited`; if it has not begun yet, it fails when it begins.

        Calling it again does nothing.
        """
        if not self._reason:
            self._reason = reason
            if self._scope:
                self._scope.reschedule(0)


@asynccontextmanager
async def exporting(
    open_export: Coroutine[object, object, Export],
    close_export: Callable[[Export], None],
    seconds: Histogram,
) -> AsyncIterator[Export]:
    """Keep an export open for a `with` block, which is cancelled if the export must end."""
    # Import asyncio only here, so that `snapshot status` starts without loading it.
    import asyncio  # noqa: PLC0415

    from pykvd.common.tasks import shield  # noqa: PLC0415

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
                yield export
        finally:
            close_export(export)
