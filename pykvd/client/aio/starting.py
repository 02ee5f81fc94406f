"""Results that can be awaited, or entered with `async with`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic, Protocol, Self, TypeVar

from pykvd.client.aio.watch import Batches, Watch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Generator

    from pykvd.client.values import Event


class Enterable(Protocol):
    """An asynchronous context manager whose `__aenter__` returns self."""

    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *_: object) -> None: ...


T = TypeVar("T", bound=Enterable)


class AwaitableContext(Generic[T]):
    """A lease, watch or the like that has yet to start, by `await` or by `async with`.

    `async with` also ends the object after the block.
    """

    def __init__(self, start: Callable[[], Awaitable[T]]) -> None:
        self._start = start
        self._used = False
        self._started: T | None = None

    def __await__(self) -> Generator[object, None, T]:
        return self._once().__await__()

    def _once(self) -> Awaitable[T]:
        """Return the awaitable that starts the lease or watch; RuntimeError if asked twice."""
        if self._used:
            raise RuntimeError("can be awaited or entered only once: keep the result of that")
        self._used = True
        return self._start()

    async def __aenter__(self) -> T:
        self._started = await self._once()
        return await self._started.__aenter__()

    async def __aexit__(self, *error: object) -> None:
        assert self._started is not None
        await self._started.__aexit__(*error)


class AwaitableWatch(AwaitableContext[Watch]):
    """A watch that has yet to start, by `await`, `async with` or `async for`.

    After `async for`, the watch ends when this object is dropped or closed.
    """

    @property
    def _watch(self) -> Watch:
        if self._started is None:
            raise RuntimeError("this watch has not started: use `await` or `async with`")
        return self._started

    async def _start_once(self) -> Watch:
        if self._started is None:
            self._started = await self
        return self._started

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        return await anext(self._started or await self._start_once())

    def batches(self) -> AsyncIterator[list[Event]]:
        """Iterate lists of events, one for each revision, as `Watch.batches` does."""
        return Batches(self._next_batch)

    async def _next_batch(self) -> list[Event]:
        return await anext((await self._start_once()).batches())

    @property
    def revision(self) -> int:
        """The watch's `Watch.revision`, once iterating has started the watch."""
        return self._watch.revision

    def close(self) -> None:
        """Cancel the watch, once iterating has started it."""
        self._watch.close()
