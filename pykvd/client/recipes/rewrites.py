"""Decides whether the writes to a claimed item are its job's progress, or a new job.

A key's version counts its puts. So as long as it has risen by the number of this client's puts,
no producer has written, and the write that ends a claim can test that without a read.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Literal

from pykvd.client.core.engine import prefix_of
from pykvd.client.core.own_writes import OwnWrites
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import only, read

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue

OnRewrite = Literal["auto", "deliver", "progress"]


class ClaimedItem:
    """An item as it was claimed, and this client's writes to it since."""

    def __init__(self, engine: Engine, pair: KeyValue, on_rewrite: str) -> None:
        self._engine = engine
        self.pair = pair
        self.key = pair.key
        self.on_rewrite = on_rewrite
        self.own = OwnWrites(may_remove=bool(pair.lease))
        self._whole_key = prefix_of(engine) + pair.key

    def record(self) -> None:
        """Begin to record this client's writes."""
        self._engine.claimed[self._whole_key] = self.own

    def stop_recording(self) -> None:
        """Stop that, unless the claim was lost and this client has claimed the item again."""
        if self._engine.claimed.get(self._whole_key) is self.own:
            self._engine.claimed.pop(self._whole_key, None)

    @property
    def version(self) -> int | None:
        """The key's version if it has no new job; None if any version will do."""
        if self.on_rewrite == "progress":
            return None
        return self.pair.version + (len(self.own.revisions) if self.on_rewrite == "auto" else 0)

    def new_job(self, now: KeyValue, deadline: float | None) -> Plan[KeyValue | None]:
        """The last write up to `now` that is a new job; raises Compacted if progress hides it."""
        if self.on_rewrite == "deliver":
            return now
        unanswered = set(self.own.unanswered)  # first, since an answer may arrive meanwhile
        revisions = sorted(self.own.revisions)
        pair: KeyValue | None = now
        while pair and (pair.mod_revision in self.own.revisions or pair.value in unanswered):
            earlier_puts = pair.version - 1 - self.pair.version
            if earlier_puts <= bisect_left(revisions, pair.mod_revision):
                return None
            before = range_request(self.key, revision=pair.mod_revision - 1)
            pair = only((yield from read(self._engine, before, deadline)))
        return pair
