"""Transactional memory with blocking calls."""

# Written by `make generate` from pykvd/client/aio/stm.py: change that one.

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.client.recipes.stm import Memory
    from pykvd.client.sync.runner import Runner
    from pykvd.common.clocks import Duration

T = TypeVar("T")


class STM:
    """The argument through which the function given to `Client.stm` reads and writes."""

    def __init__(self, runner: Runner, memory: Memory) -> None:
        self._runner = runner
        self._memory = memory

    def __repr__(self) -> str:
        return f"<STM of {self._memory.engine.pool}>"

    def get(self, key: Data) -> bytes | None:
        """The value of a key; None if there is none."""
        return self._runner.run(self._memory.get(key))

    def revision(self, key: Data) -> int:
        """The revision that changed a key last; 0 if there is none."""
        return self._runner.run(self._memory.revision(key))

    def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: HasId | int | None = None,
        ttl: Duration | None = None,
    ) -> None:
        """Put a key at the commit; `lease` and `ttl` are as for the client's `put`."""
        self._memory.put(key, value, lease, ttl)

    def delete(self, key: Data) -> None:
        """Delete a key at the commit."""
        self._memory.delete(key)


def run(runner: Runner, memory: Memory, function: Callable[[STM], T]) -> T:
    """Call the function until its changes can be committed; returns its result."""
    while True:
        runner.run(memory.begin())
        result = function(STM(runner, memory))
        if runner.run(memory.commit()):
            return result
