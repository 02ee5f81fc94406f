"""Reads the counts of an item of a queue; `queue` describes their keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.txn import delete

if TYPE_CHECKING:
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue


class ItemCounts:
    """The counts as a claim has found them; only the holder of the claim changes them."""

    def __init__(
        self, queue: BaseQueue, item: KeyValue, attempts: KeyValue | None, returns: KeyValue | None
    ) -> None:
        name = item.key.removeprefix(queue.prefix)
        self.attempts_key, self.returns_key = queue.attempts + name, queue.returns + name
        self.found = [each for each in (attempts, returns) if each]
        self.unlimited = _number(returns)
        """Its failures under claims without `attempts`."""
        given_back = max(returns.version - self.unlimited, 0) if returns else 0
        self.limited = max((attempts.version if attempts else 0) - given_back, 0)
        """Its earlier claims with `attempts`."""

    def are_older(self, revision: int) -> bool:
        """Whether they belong to a job that had the item's key before this revision."""
        return any(each.create_revision < revision for each in self.found)

    def reset(self) -> list[Operation]:
        """Operations that give the item new attempts."""
        return [delete(self.attempts_key), delete(self.returns_key)]


def _number(count: KeyValue | None) -> int:
    return int(count.value[:9]) if count and count.value.isdigit() else 0
