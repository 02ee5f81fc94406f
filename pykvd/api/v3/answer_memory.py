"""Lets large answers wait, in order, until they fit into `--connection-memory-bytes`."""

import asyncio
from collections.abc import Callable
from math import inf

from pykvd.net.transport.budget import MemoryBudget

#: An answer of up to so many bytes never waits.
SMALL_BYTES = 256 << 10
#: A client that has read nothing for so many seconds is stalled.
STALL_S = 5.0
#: Seconds between two checks by the first answer that waits; connections do not report a decrease.
LOOK_S = 0.01


class AnswerMemory:
    """Memory for answers that are being built or written; built ones count in the `budget`.

    An answer begins when the others take at most half of what it leaves, so a lone one always does.
    """

    def __init__(self, budget: MemoryBudget) -> None:
        self.budget = budget
        self._reserved = 0
        #: The part of the budget that stalled clients use. Answers do not wait for it: the budget
        #: ends the largest calls if it overflows.
        self._stalled = 0
        self._queue = asyncio.Lock()

    @property
    def is_crowded(self) -> bool:
        """Whether even an answer that is read in one step has to `reserve` its memory."""
        return self._reserved + self.budget.used > self.budget.limit // 4

    async def reserve(self, size: int) -> Callable[[], None]:
        """Wait until `size` bytes are free; returns the function that releases them."""
        if size > SMALL_BYTES:
            async with self._queue:
                await self._wait_until(max(0, self.budget.limit - size) // 2)
        self._reserved += size

        def release() -> None:
            self._reserved -= size

        return release

    async def _wait_until(self, most: int) -> None:
        now = asyncio.get_running_loop().time
        lowest, since = inf, now()
        self._stalled = min(self._stalled, self.budget.used)
        while self._reserved + self.budget.used - self._stalled > most:
            await asyncio.sleep(LOOK_S)
            used = self.budget.recount()
            if self._reserved > most or used < lowest - SMALL_BYTES:
                lowest, since = used, now()
            is_stalled = now() - since > STALL_S
            self._stalled = used if is_stalled else min(self._stalled, used)
