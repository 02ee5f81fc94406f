"""Moves an export whose receiver is slow to the spool, so that the store gets its pages back."""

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

#: While an export causes GROWTH_SHARE of the growth that would end it, its receiver must read
#: READ_SHARE of it. Otherwise it is spilled, early enough for the copy to finish.
GROWTH_SHARE = 0.125
READ_SHARE = 0.25
#: Bytes that are spilled between two commits.
STEP_BYTES = 16 << 20

_log = get_logger("snapshot")


class Receiver(NamedTuple):
    """Who reads an export, and the spool for it."""

    #: For messages, such as "upload".
    name: str
    spool: Spool
    #: Whether it may open the export again, and so needs what it has read already.
    reopens: bool = False


class ExportSpill:
    """Decides when one export is spilled, and does that. The copy runs on the store's thread."""

    def __init__(self, export: Export, backend: Backend, receiver: Receiver) -> None:
        self.export = export
        self._backend = backend
        self._receiver = receiver
        self._task: asyncio.Task[None] | None = None
        #: The growth and the receiver's position when it was last found fast enough.
        self._growth = self._position = 0
        #: By their position in the export.
        self._chunks: dict[int, Chunk] = {}

    def check(self) -> None:
        """Spill if the export takes the store's space; end it if the spool cannot help."""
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
        # At NOSPACE there is no room left to protect, and a snapshot is needed most.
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
        """Begin to spill, once; returns the task. None while the export's tables may be read."""
        if self._task is None and self.export.reader is not None:
            self._task = memory.vital(asyncio.create_task(self._spill()))
        return self._task

    def cancel(self) -> None:
        """Drop what is spilled."""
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
            if isinstance(error, SpoolError):  # the receiver reports the store's errors
                name = self._receiver.name
                _log.warn(f"cannot copy a snapshot to the disk for a slow {name}", error=str(error))
            return
        export.source = self._pieces
        if reader := export.reader:
            await backend.read(lambda _: reader.switch(self._pieces))  # it waits for a running read
        backend.release_export(export)

    def _spill_some(self, source: Pipe) -> None:
        """Commits wait for this, so heavy writes cannot outrun it."""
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
        """The spilled bytes from `start` on; blocks."""
        if start == self.export.size:  # its last chunk was not spilled
            return
        take = self._chunks.__getitem__ if self._receiver.reopens else self._chunks.pop
        skipped = start % PIPE_BYTES
        for position in range(start - skipped, self.export.size, PIPE_BYTES):
            yield take(position).read()[skipped:]
            skipped = 0


class Spills:
    """Those of a store's exports that have a receiver, until their pages are released."""

    def __init__(self) -> None:
        self._spills: dict[Export, ExportSpill] = {}

    @asynccontextmanager
    async def during(
        self, exported: AbstractAsyncContextManager[Export], backend: Backend, receiver: Receiver
    ) -> AsyncIterator[Export]:
        """The block of an export, during which it is spilled when that is needed."""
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
        """As `ExportSpill.check`, for each."""
        for spill in self._spills.values():
            spill.check()

    async def spill_all(self) -> None:
        """Spill all that fit."""
        await _spill(list(self._spills.values()))

    async def free_replaced(self, path: Path, size: int) -> None:
        """Spill the exports that keep a replaced file, unless their copies would take more."""
        spills = [each for each in self._spills.values() if each.export.path == path]
        if sum(each.export.size for each in spills) <= size:
            await _spill(spills)
        self.check()


async def _spill(spills: list[ExportSpill]) -> None:
    """One after the other; an export that does not fit stays as it is."""
    for spill in spills:
        if task := spill.start():
            await asyncio.wait([task])
