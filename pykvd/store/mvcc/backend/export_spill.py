"""Spills an export with a slow receiver to temporary files, so the store can reuse its pages."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common import memory
from pykvd.common.logs import get_logger
from pykvd.store.mvcc.backend.export import PIPE_BYTES
from pykvd.store.mvcc.backend.spool import Chunk, SpoolError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator
    from pathlib import Path

    from pykvd.store.mvcc.backend.backend import Backend
    from pykvd.store.mvcc.backend.export import Export, Pipe
    from pykvd.store.mvcc.backend.spool import Spool

#: An export (a streamed copy of the store) keeps LMDB from reusing pages, so the file grows, up to
#: a limit that ends the export. For every GROWTH_SHARE of that limit, its receiver must read
#: READ_SHARE of the export. Otherwise the export is moved to temporary files, early enough for that
#: to finish.
GROWTH_SHARE = 0.125
READ_SHARE = 0.25
#: An export is spilled to temporary files in jobs of this many bytes; commits run between the jobs.
STEP_BYTES = 16 << 20

_log = get_logger("snapshot")


class Receiver(NamedTuple):
    """Describes who reads an export, and the spool of temporary files to use if they are slow."""

    #: What messages call the export's receiver, such as "upload".
    name: str
    spool: Spool
    #: Whether the receiver may open the export again, so that the bytes it has already read must be
    #: kept too.
    reopens: bool = False


class ExportSpill:
    """Decides when an export must be spilled to temporary files, and spills it.

    The copying runs on the store's thread.
    """

    def __init__(self, export: Export, backend: Backend, receiver: Receiver) -> None:
        self.export = export
        self._backend = backend
        self._receiver = receiver
        self._task: asyncio.Task[None] | None = None
        #: The growth of the store's file, and the receiver's read position, when the receiver was
        #: last found to be fast enough.
        self._growth = self._position = 0
        #: The spilled chunks of the export, by their byte position in it.
        self._chunks: dict[int, Chunk] = {}

    def check(self) -> None:
        """Move a slowly read copy of the store to temporary files if it keeps too much disk space.

        The copy is ended if that fails, or if the disk needs the store's earlier file back.
        """
        if self.export.path == self._backend.environment.path:
            self._check_growth()
        elif not self._is_spilling and self._receiver.spool.is_disk_short():
            self._end("the disk needs the space of the store's earlier file")

    @property
    def _is_spilling(self) -> bool:
        return self._task is not None and not self._task.done()

    def _end(self, reason: str) -> None:
        self.export.end(f"the {self._receiver.name} is too slow: {reason}")

    def _check_growth(self) -> None:
        export = self.export
        size = self._backend.size
        quota = self._receiver.spool.quota
        growth = export.growth(size, self._backend.size_in_use)
        # An export may make the store's file grow by half the room left below the quota. If the
        # store was already over its quota, a snapshot is needed most, so allow the export its
        # normal growth instead of none.
        room = (quota - export.total) / 2 if quota > export.total else export.growth_allowed
        if self._task is None:
            if growth - self._growth > GROWTH_SHARE * min(room, export.growth_allowed):
                position = export.reader.position if export.reader else 0
                if position - self._position < READ_SHARE * export.size:
                    self.start()
                else:
                    self._growth = growth
                    self._position = position
        elif not self._is_spilling and growth > room:
            self._end("the store would grow beyond its quota")

    def start(self) -> asyncio.Task[None] | None:
        """Start spilling the export unless that has begun, and return the task.

        Returns None until the export has a reader, because its tables may still be read.
        """
        if self._task is None and self.export.reader is not None:
            self._task = memory.vital(asyncio.create_task(self._spill()))
        return self._task

    def cancel(self) -> None:
        """Stop spilling the export, and drop the chunks that are spilled already."""
        if self._task:
            self._task.cancel()
        self._chunks.clear()

    async def _spill(self) -> None:
        export = self.export
        backend = self._backend
        try:
            with export.open_beside() as source:
                while source.position < export.size:
                    await backend.read(lambda _: self._spill_some(source))
        except OSError as error:
            self._chunks.clear()
            # Log only errors of the temporary files; the export's receiver reports the store's
            # errors itself.
            if isinstance(error, SpoolError):
                name = self._receiver.name
                _log.warn(f"cannot copy a snapshot to the disk for a slow {name}", error=str(error))
            return
        export.source = self._pieces
        if reader := export.reader:
            # Redirect the export's reader to the temporary files on the store's thread, not the
            # event loop, because that blocks until a running read has ended.
            await backend.read(lambda _: reader.switch(self._pieces))
        backend.release_export(export)

    def _spill_some(self, source: Pipe) -> None:
        """Spill the export's next bytes. Commits wait meanwhile, so writes cannot outrun it."""
        export = self.export
        for _ in range(STEP_BYTES // PIPE_BYTES):
            position = source.position
            if position == export.size:
                return
            chunk = Chunk(source.read(PIPE_BYTES))
            reader = export.reader
            if self._receiver.reopens or (reader and reader.position < source.position):
                following = export.size - source.position
                self._receiver.spool.take(chunk, following, is_first=not self._chunks)
                self._chunks[position] = chunk

    def _pieces(self, start: int) -> Iterator[bytes]:
        """Yield the export's bytes from `start` on out of the temporary files; blocks on disk."""
        # Yield nothing if the receiver has read the whole export: its last chunk was then never
        # written to a temporary file.
        if start == self.export.size:
            return
        take = self._chunks.__getitem__ if self._receiver.reopens else self._chunks.pop
        skipped = start % PIPE_BYTES
        for position in range(start - skipped, self.export.size, PIPE_BYTES):
            yield take(position).read()[skipped:]
            skipped = 0


class Spills:
    """Tracks the running exports that may have to move to temporary files for a slow reader."""

    def __init__(self) -> None:
        self._spills: dict[Export, ExportSpill] = {}

    @asynccontextmanager
    async def during(
        self, exported: AbstractAsyncContextManager[Export], backend: Backend, receiver: Receiver
    ) -> AsyncIterator[Export]:
        """Enter an export's context, and spill the export when needed while the block runs."""
        async with exported as export:
            self._spills[export] = spill = ExportSpill(export, backend, receiver)
            try:
                yield export
            finally:
                spill.cancel()

    def forget(self, export: Export) -> None:
        """Note that an export has released its pages."""
        self._spills.pop(export, None)

    def check(self) -> None:
        """Spill or end each export that takes too much of the store's space."""
        for spill in self._spills.values():
            spill.check()

    async def spill_all(self) -> None:
        """Spill all exports for which the temporary files have room."""
        await _spill(list(self._spills.values()))

    async def free_replaced(self, path: Path, size: int) -> None:
        """Move the exports of a replaced data file to temporary files, if that saves disk space."""
        spills = [each for each in self._spills.values() if each.export.path == path]
        if sum(each.export.size for each in spills) <= size:
            await _spill(spills)
        self.check()


async def _spill(spills: list[ExportSpill]) -> None:
    """Spill the exports one after the other; an export that does not fit stays as it is."""
    for spill in spills:
        if task := spill.start():
            await asyncio.wait([task])
