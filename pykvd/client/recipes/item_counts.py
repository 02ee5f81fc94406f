"""The counters of a queue item's attempts and redeliveries; `queue` describes their keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import only, read
from pykvd.client.txn import delete, put

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue


class ItemCounts:
    """The counts of a queue item's attempts, as read by the worker that has claimed it."""

    def __init__(
        self, queue: BaseQueue, item: KeyValue, attempts: KeyValue | None, returns: KeyValue | None
    ) -> None:
        self._engine = queue.engine
        self._item = item
        name = item.key.removeprefix(queue.prefix)
        self.attempts_key = queue.attempts + name
        self.returns_key = queue.returns + name
        self.repeats_key = queue.repeats + name
        self._found = [each for each in (attempts, returns) if each]
        self._confirmed = returns.mod_revision if returns else 0
        """The last revision at which a worker knew that the counters were those of the job."""
        self._is_carried = False
        self.unlimited = _number(returns)
        """The number of the item's failures under claims without `attempts`."""
        given_back = max(returns.version - self.unlimited, 0) if returns else 0
        self.limited = max((attempts.version if attempts else 0) - given_back, 0)
        """The number of the item's earlier claims with `attempts`."""

    def are_older(self, revision: int) -> bool:
        """Whether the attempt counters belong to a job from before `revision`."""
        if self._confirmed >= revision:
            return False
        return any(each.create_revision < revision for each in self._found)

    def carry_over(self) -> list[Operation]:
        """Return the operations that mark a put of the item, in the same Txn, as progress.

        Raising both counters leaves the number of attempts as it is.
        """
        self._is_carried = True
        return [put(self.attempts_key, b""), put(self.returns_key, b"%d" % self.unlimited)]

    def reset(self, repeats: int = 0) -> list[Operation]:
        """Return operations that reset the item's attempts, and store its redeliveries."""
        operations = [delete(self.attempts_key), delete(self.returns_key)]
        return [*operations, put(self.repeats_key, b"%d" % repeats)] if repeats else operations

    def removal(self, *, has_counted: bool = True) -> list[Operation]:
        """Return the operations that delete the item and its counters.

        `has_counted` says that a counter may have been written since the counters were read.
        """
        may_exist = has_counted or self._found or self._is_carried
        return [delete(self._item.key), *(self.reset() if may_exist else ()), *self.end_of_row()]

    def end_of_row(self) -> list[Operation]:
        """Return the operations that forget the redeliveries, after a claim without a new job."""
        return [delete(self.repeats_key)] if self._item.version > 1 else []

    def repeats(self, deadline: float | None) -> Plan[int]:
        """Read how often in a row the item was redelivered because it was rewritten.

        This is a separate read because few claims need it.
        """
        count = only((yield from read(self._engine, range_request(self.repeats_key), deadline)))
        return _number(count) if count and count.mod_revision > self._item.create_revision else 0


def _number(count: KeyValue | None) -> int:
    return int(count.value[:9]) if count and count.value.isdigit() else 0
