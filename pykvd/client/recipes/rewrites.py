"""Decides whether the writes to a claimed item are its job's progress, or a new job.

A key's version counts its puts. So as long as it has risen by the number of this client's puts,
no producer has written, and the write that ends a claim can test that without a read.
"""

from __future__ import annotations

from bisect import bisect_left
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.own_writes import OwnWrites
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import commit_spare, only, read
from pykvd.client.services.cancellation import bounded
from pykvd.client.txn import Condition, Draft, create_revision, mod_revision, put, version

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue

OnRewrite = Literal["auto", "deliver", "progress"]

# The warnings of on_rewrite="auto". Each text follows the item's key in the message.
_CHOOSE: Final = '; pass on_rewrite="progress" if the job writes to it, else "deliver"'
TAKEN_FOR_PROGRESS: Final = (
    "was written in a second claim; that is taken for progress, and not delivered" + _CHOOSE
)
KEEPS_COMING: Final = "comes again and again, because another client writes to it" + _CHOOSE
DISCARDED: Final = "was written by its worker's client, and that value is discarded" + _CHOOSE
COMPACTED: Final = (
    "comes again as it is, and its job may have overwritten another client's value, which is "
    "compacted: keep progress in another key"
)


class ClaimedItem:
    """An item as it was claimed, and this client's writes to it since."""

    def __init__(self, engine: Engine, pair: KeyValue, on_rewrite: str) -> None:
        self._engine = engine
        self.pair = pair
        self.key = pair.key
        self.on_rewrite = on_rewrite
        self.own = OwnWrites()
        self._whole_key = prefix_of(engine) + pair.key

    def record(self) -> None:
        """Begin to record this client's writes to the item."""
        self._engine.claimed[self._whole_key] = self.own

    def stop_recording(self) -> None:
        """Stop recording writes to the item, unless this client has lost and reclaimed it."""
        if self._engine.claimed.get(self._whole_key) is self.own:
            self._engine.claimed.pop(self._whole_key, None)

    @property
    def version(self) -> int | None:
        """Return the key version that the item has unless a producer has overwritten it.

        Returns None if writes by others do not matter.
        """
        if self.on_rewrite == "progress":
            return None
        return self.pair.version + (len(self.own.revisions) if self.on_rewrite == "auto" else 0)

    def new_job(self, now: KeyValue, deadline: float | None) -> Plan[KeyValue | None]:
        """Return a producer's last write to the item; None if only this worker has written.

        Raises Compacted if progress has overwritten the new job and its revision is compacted.
        """
        if self.on_rewrite != "auto":
            return now if self.on_rewrite == "deliver" else None
        # To recognize this client's own writes to the item, copy those still in flight first, and
        # the revisions of the completed ones second. A write that completes in between is then in
        # at least one of the copies.
        unconfirmed = set(self.own.unconfirmed)
        revisions = sorted(
            each for each in self.own.revisions.copy() if each >= now.create_revision
        )
        claimed_version = self.pair.version if self.is_same(now) else 0
        pair: KeyValue | None = now
        while pair and (
            pair.mod_revision in self.own.revisions
            or pair.value in unconfirmed
            or (yield from self._is_touched_progress(pair, deadline))
        ):
            earlier_puts = pair.version - 1 - claimed_version
            if earlier_puts <= bisect_left(revisions, pair.mod_revision):
                return None
            pair = yield from self._before(pair, deadline)
        return pair

    def adopt(self, now: KeyValue, job: KeyValue, deadline: float | None) -> Plan[None]:
        """Take over the value that a producer put into the claimed item as the item's new job.

        If this worker has overwritten that value, it is restored.
        """
        self.pair = now
        # From now on treat writes to the item as the worker's notes, not as new jobs from a
        # producer. Otherwise each further write could again keep the claim from ending.
        self.on_rewrite = "progress"
        if job == now:
            return
        # Restore the producer's value with its lease. A lease that put(ttl=) has created ends once
        # it has no keys, so it may be gone; then write the value without a lease.
        for lease in (job.lease, 0):
            draft = Draft().when(*self.is_at(now.version))
            draft.then(put(self.key, job.value, lease=lease))
            with suppress(errors.LeaseNotFound):
                yield from commit_spare(self._engine, draft, bounded(self._engine, deadline))
                return

    def is_at(self, expected: int | None) -> list[Condition]:
        """Conditions that the item exists, with the expected version if there is one."""
        # Usually nobody has written the item since it was claimed; then comparing its mod revision
        # is enough.
        if expected == self.pair.version:
            return [mod_revision(self.key) == self.pair.mod_revision]
        exists = create_revision(self.key) == self.pair.create_revision
        return [exists] if expected is None else [exists, version(self.key) == expected]

    def is_same(self, now: KeyValue | None) -> bool:
        """Whether the item has not been deleted since it was claimed."""
        return now is not None and now.create_revision == self.pair.create_revision

    def _is_touched_progress(self, pair: KeyValue, deadline: float | None) -> Plan[bool]:
        # If the value is still the one that was claimed, a `touch` (which only gives the key a new
        # lease) looks just like a producer putting the same job again with a `ttl`. So treat it as
        # a new job, not as this worker's own write.
        if not (pair.lease and self.own.revisions) or pair.value == self.pair.value:
            return False
        before = yield from self._before(pair, deadline)
        return before is not None and before.value == pair.value

    def _before(self, pair: KeyValue, deadline: float | None) -> Plan[KeyValue | None]:
        request = range_request(self.key, revision=pair.mod_revision - 1)
        return only((yield from read(self._engine, request, deadline)))
