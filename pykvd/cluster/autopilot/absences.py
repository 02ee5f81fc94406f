"""Keeps the proof that a cluster goes on acknowledging client writes without a member (ADR 9).

A majority that serves behind a cut link has this proof when it hears that the absent member was
forced. Members that were frozen or down during the recovery lack it, and must stop.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection

#: A write counts only after the cluster has had a leader, and has lacked the member, for this many
#: seconds. By then, members that have woken from a freeze have applied the writes that were in
#: flight, and have had time to reach the survivor: two rounds of polling can take 4 seconds.
SETTLING_SECONDS = 8.0
#: A longer gap between two notes may have been a freeze, so those seconds begin again after it.
GAP_SECONDS = 2.5


class Absences:
    """Tells without which members the cluster has acknowledged client writes.

    A proof lapses if the member knows no leader for `lapse` seconds, as during a long freeze.
    Writes are given as a count that grows with each of them.
    """

    def __init__(self, lapse: float) -> None:
        self._lapse = lapse
        self._noted_at = -inf
        # By member id, when its absence began, and the count of writes when it had lasted for
        # SETTLING_SECONDS.
        self._since: dict[int, float] = {}
        self._writes_before: dict[int, int] = {}
        self._proven: set[int] = set()

    def note(self, now: float, absent: Collection[int], writes: int) -> None:
        """Note which members are absent; call it every second while the member knows a leader."""
        self._proven = set(self.served_without(now, writes)).intersection(absent)
        if now - self._noted_at > GAP_SECONDS:
            self._since.clear()
        self._noted_at = now
        self._since = {each: self._since.get(each, now) for each in absent}
        self._writes_before = {
            each: self._writes_before.get(each, writes)
            for each, since in self._since.items()
            if now - since >= SETTLING_SECONDS
        }

    def served_without(self, now: float, writes: int) -> tuple[int, ...]:
        """Return the ids of the absent members without which writes were acknowledged."""
        gap = now - self._noted_at
        if gap > self._lapse:
            return ()
        proven = set(self._proven)
        if gap <= GAP_SECONDS:
            proven.update(each for each, before in self._writes_before.items() if writes > before)
        return tuple(sorted(proven))
