"""Reads that go at their client's pace, and so must not make maintenance wait for that client.

Such a read has a `Hold` on its revision. When maintenance wants the revision, the read takes the
rest of its answer out of the store as fast as it can, and releases the hold.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from math import inf
from typing import Self


def _nothing() -> None:
    """Do nothing."""


class Hold:
    """Keeps a revision readable until `release`, or the end of a `with` block."""

    def __init__(self, revision: int, undo: ExitStack) -> None:
        self.revision = revision
        #: Whether maintenance waits for the release.
        self.is_wanted = False
        self.released = asyncio.Event()
        #: If the read sets one: maintenance asks the next read only after this event.
        self.put_away: asyncio.Event | None = None
        self._undo = undo
        self._on_wanted: Callable[[], object] = _nothing

    def when_wanted(self, callback: Callable[[], object]) -> None:
        """Call back once it is wanted, or now if it is; this replaces an earlier callback."""
        self._on_wanted = callback
        if self.is_wanted:
            callback()

    def when_released(self, callback: Callable[[], object]) -> None:
        """Call back at the release."""
        self._undo.callback(callback)

    def want(self) -> None:
        """Ask for the release; may be repeated."""
        if not self.is_wanted:
            self.is_wanted = True
            self._on_wanted()

    def release(self) -> None:
        """Let a sweep remove the revision; may be repeated."""
        self._on_wanted = _nothing
        self._undo.close()
        self.released.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class SlowReaders:
    """The holds of one store; `holding` is `Store.holding`."""

    def __init__(self, holding: Callable[[int], AbstractContextManager[object]]) -> None:
        self._holding = holding
        self._holds: dict[Hold, None] = {}
        self._replaced: asyncio.Event | None = None

    def hold(self, revision: int) -> Hold:
        """Hold a readable revision."""
        undo = ExitStack()
        undo.enter_context(self._holding(revision))
        hold = Hold(revision, undo)
        self._holds[hold] = None
        undo.callback(self._holds.pop, hold)
        return hold

    async def release_before(self, revision: float) -> None:
        """Have the reads of earlier revisions release them.

        One after the other: the others go on at their clients' pace and may end meanwhile, and the
        rest of each answer lies together in the temporary files, which are freed with it.
        """
        for hold in list(self._holds):
            if hold.revision < revision:
                hold.want()
                await hold.released.wait()
                if hold.put_away:
                    await hold.put_away.wait()

    @asynccontextmanager
    async def replacing(self) -> AsyncIterator[None]:
        """Release all holds for a block that replaces the store; `settled` waits for its end."""
        self._replaced = replaced = asyncio.Event()
        try:
            await self.release_before(inf)
            yield
        finally:
            self._replaced = None
            replaced.set()

    async def settled(self) -> None:
        """Wait while the store is being replaced: a read that began now could not finish."""
        while self._replaced:
            await self._replaced.wait()
