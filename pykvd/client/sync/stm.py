"""Transactional memory with blocking calls."""

# Written by `make generate` from pykvd/client/aio/stm.py: change that one.

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from pykvd.client.inputs.requests import put_request

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.client.recipes.stm import Memory, Run
    from pykvd.client.sync.runner import Runner
    from pykvd.common.clocks import Duration

T = TypeVar("T")


class STM:
    """The argument through which the function given to `Client.stm` reads and writes.

    A write after the function has ended raises RuntimeError.
    """

    def __init__(self, runner: Runner, run: Run) -> None:
        self._runner = runner
        self._run = run

    def __repr__(self) -> str:
        return f"<STM of {self._run.memory.engine.pool}>"

    def get(self, key: Data) -> bytes | None:
        """The value of a key; None if there is none."""
        return self._runner.run(self._run.get(key))

    def revision(self, key: Data) -> int:
        """The revision that changed a key last; 0 if there is none."""
        return self._runner.run(self._run.revision(key))

    def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: HasId | int | None = None,
        ttl: Duration | None = None,
        ignore_lease: bool = False,
    ) -> None:
        """Put a key at the commit; the options are as for the client's `put`."""
        request = put_request(key, value, lease=lease, ttl=ttl, ignore_lease=ignore_lease)
        self._run.put(request, ignore_lease=ignore_lease)

    def delete(self, key: Data) -> None:
        """Delete a key at the commit."""
        self._run.delete(key)


def run(runner: Runner, memory: Memory, function: Callable[[STM], T]) -> T:
    """Call the function until its changes can be committed; returns its result."""
    while True:
        current = runner.run(memory.begin())
        try:
            result = function(STM(runner, current))
        except Exception:
            # If one of the transaction's reads has failed as compacted, the user's function may
            # have wrapped that in any error. Then ignore the error, and run the function again.
            if not current.is_compacted:
                raise
        finally:
            current.has_ended = True
        if runner.run(memory.commit(current)):
            return result
