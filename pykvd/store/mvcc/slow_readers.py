"""Keeps revisions readable for slow clients, without making maintenance wait for those clients.

A read that goes at its client's pace has a `RevisionPin`. When maintenance wants the revision, the
read takes the rest of its response out of the store as fast as it can, and releases the pin.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from math import inf
from typing import Self


def _nothing() -> None:
    """Do nothing."""


class RevisionPin:
    """Keeps a revision readable until `release`, or the end of a `with` block."""

    def __init__(self, revision: int, undo: ExitStack) -> None:
        self.revision = revision
        #: Whether maintenance, such as a compaction, is waiting for this pin to be released.
        self.is_wanted = False
        self.released = asyncio.Event()
        #: A reader that releases its pinned revision early may set this to an event that fires once
        #: the rest of its response is buffered for the client. A compaction or other maintenance
        #: waits for the event before it asks the next reader to release its pin.
        self.put_away: asyncio.Event | None = None
        self._undo = undo
        self._on_wanted: Callable[[], object] = _nothing

    def when_wanted(self, callback: Callable[[], object]) -> None:
        """Call `callback` once maintenance wants the pin released, or now if it already does.

        This replaces an earlier callback.
        """
        self._on_wanted = callback
        if self.is_wanted:
            callback()

    def when_released(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the pin is released."""
        self._undo.callback(callback)

    def want(self) -> None:
        """Ask the pin's reader to release it; safe to call twice."""
        if not self.is_wanted:
            self.is_wanted = True
            self._on_wanted()

    def release(self) -> None:
        """Release the pin, so that a sweep may remove the revision; safe to call twice."""
        self._on_wanted = _nothing
        self._undo.close()
        self.released.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class SlowReaders:
    """Tracks the revision pins of a store's slow readers, so maintenance can ask for them back.

    `pinning` is `Store.pinning`.
    """

    def __init__(self, pinning: Callable[[int], AbstractContextManager[object]]) -> None:
        self._pinning = pinning
        self._pins: dict[RevisionPin, None] = {}
        self._replaced: asyncio.Event | None = None

    def pin(self, revision: int) -> RevisionPin:
        """Pin a readable revision, so that no sweep removes it until the pin is released."""
        undo = ExitStack()
        undo.enter_context(self._pinning(revision))
        pin = RevisionPin(revision, undo)
        self._pins[pin] = None
        undo.callback(self._pins.pop, pin)
        return pin

    async def release_before(self, revision: float) -> None:
        """Ask the readers of revisions before `revision` to release their pins, and wait for them.

        They are asked one after the other: the others go on at their clients' pace and may end
        meanwhile, and the rest of each response lies together in the temporary files, which are
        freed with it.
        """
        for pin in list(self._pins):
            if pin.revision < revision:
                pin.want()
                await pin.released.wait()
                if pin.put_away:
                    await pin.put_away.wait()

    @asynccontextmanager
    async def replacing(self) -> AsyncIterator[None]:
        """Have all readers release their revisions, for a `with` block that replaces the store.

        `settled` waits for the end of the block.
        """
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
