"""The watch that a program iterates to get events."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Self

from pykvd.client import errors
from pykvd.client.core.misuse import refuse_if_closed
from pykvd.client.core.time_slice import TimeSlice
from pykvd.client.errors import ClientClosed
from pykvd.client.inputs import arguments
from pykvd.client.runtime.endings import Closer
from pykvd.common.clocks import in_seconds

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.watching import ProgramWatcher
    from pykvd.client.values import Event
    from pykvd.common.clocks import Duration

_ZERO = 0, timedelta()


class Watch:
    """All changes of keys, in order and each once; made by `AsyncClient.watch`.

    Iterating waits until there is an event and ends when the watch is closed, also by another
    task. A watch survives lost connections and servers; it raises Compacted if the history from
    which it would continue is compacted, and Unavailable if it finds no server for too long.
    A watch that has failed raises at each use. One that the program can no longer reach is closed.
    """

    def __init__(self, runner: Runner, watcher: ProgramWatcher) -> None:
        self._runner = runner
        self._watcher = watcher
        self._events = watcher.pending
        self._current = 0
        """The revision of the last event that was handed out."""
        self._slice = TimeSlice()
        self._closer = Closer(runner, watcher, self)

    def __repr__(self) -> str:
        state = ", closed" if self._watcher.over else ""
        return f"<Watch {self._watcher.keys}{state}>"

    @classmethod
    async def start(cls, runner: Runner, watcher: ProgramWatcher, deadline: float) -> Self:
        """Start a watch and wait until the server has confirmed it; called by the client."""
        watch = cls(runner, watcher)
        try:
            await runner.run(watcher.start(deadline))
        except BaseException:
            watch.close()
            raise
        return watch

    @property
    def revision(self) -> int:
        """All events up to this revision have been handed out; resume at `revision + 1`.

        Within the events of one revision it is the revision before. It never decreases.
        """
        return self._watcher.revision

    async def get(self, timeout: Duration | None = None) -> Event:
        """The next event; with `timeout=0`, only one that has arrived.

        Raises:
            TimeoutError: none within `timeout` seconds; the watch continues.
            ClientClosed: the watch is closed.

        """
        events = self._events
        watcher = self._watcher
        polls = timeout is not None and timeout is not False and timeout in _ZERO
        deadline = None if polls or timeout is None else arguments.deadline(timeout)
        if events and self._slice.is_over():
            await self._runner.give_way(self._slice)
        while not (events or watcher.closed):
            try:
                await self._runner.run(self._slice.fetching(watcher.load(deadline, polls=polls)))
            except errors.EtcdError:
                raise
            except TimeoutError:
                raise TimeoutError(f"no event within {in_seconds(timeout or 0):g} s") from None
        if watcher.closed and not self._is_within_revision():
            raise ClientClosed("the watch is closed")
        self._current = events[0].kv.mod_revision
        return events.popleft()

    def _is_within_revision(self) -> bool:
        return bool(self._events) and self._events[0].kv.mod_revision == self._current

    def batches(self) -> AsyncIterator[list[Event]]:
        """Iterate lists of events: one for each revision, such as a transaction's."""
        return Batches(self._next_batch)

    async def _next_batch(self) -> list[Event]:
        batch = [await anext(self)]
        while self._is_within_revision():
            batch.append(self._events.popleft())
        return batch

    def close(self) -> None:
        """Cancel the watch. Iterating ends after the events of the current revision."""
        self._closer.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        try:
            return await self.get()
        except ClientClosed:
            if self._watcher.closed:
                raise StopAsyncIteration from None
            raise

    async def __aenter__(self) -> Self:
        refuse_if_closed("watch", is_closed=self._watcher.closed)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Batches:
    """Iterates over a watch's events in lists, one for each revision.

    It is a class, because a generator would look finished after a failure or a cancellation.
    """

    def __init__(self, next_batch: Callable[[], Awaitable[list[Event]]]) -> None:
        self._next_batch = next_batch

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Event]:
        return await self._next_batch()
