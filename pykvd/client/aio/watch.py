"""A watch that is iterated."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Self

from pykvd.client import errors
from pykvd.client.errors import ClientClosed
from pykvd.client.inputs import arguments
from pykvd.client.runtime.endings import Closer

if TYPE_CHECKING:
    from pykvd.client.aio.runner import Runner
    from pykvd.client.core.watching import Watcher
    from pykvd.client.values import Event
    from pykvd.common.clocks import Duration


class Watch:
    """All changes of keys, in order and each once; made by `AsyncClient.watch`.

    Iterating waits until there is an event and ends when the watch is closed, also by another
    task. A watch survives lost connections and servers; it raises Compacted if the history from
    which it would continue is compacted, and Unavailable if it finds no server for too long.
    """

    def __init__(self, runner: Runner, watcher: Watcher) -> None:
        self._runner = runner
        self._watcher = watcher
        self._events: deque[Event] = deque()
        self._closer = Closer(runner, watcher, self)

    def __repr__(self) -> str:
        return f"<Watch {self._watcher.keys}{', closed' * self._watcher.closed}>"

    @classmethod
    async def start(cls, runner: Runner, watcher: Watcher, deadline: float) -> Self:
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
        """Every change up to this revision has been received."""
        return self._watcher.revision

    async def get(self, timeout: Duration | None = None) -> Event:
        """The next event.

        Raises:
            TimeoutError: none within `timeout` seconds; the watch continues.
            ClientClosed: the watch is closed.

        """
        deadline = arguments.deadline(timeout)
        while not self._events:
            if self._watcher.closed:
                raise ClientClosed("the watch is closed")
            try:
                self._events += await self._runner.run(self._watcher.fill(deadline))
            except errors.EtcdError:
                raise
            except TimeoutError:
                raise TimeoutError(
                    f"no event within {arguments.seconds('timeout', timeout):g} s"
                ) from None
        return self._events.popleft()

    def close(self) -> None:
        """Cancel the watch."""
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
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
