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

# The warnings of "auto", each after the item's key.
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
        if self.on_rewrite != "auto":
            return now if self.on_rewrite == "deliver" else None
        unanswered = set(self.own.unanswered)  # first, since an answer may arrive meanwhile
        revisions = sorted(
            each for each in self.own.revisions.copy() if each >= now.create_revision
        )
        claimed_version = self.pair.version if self.is_same(now) else 0
        pair: KeyValue | None = now
        while pair and (
            pair.mod_revision in self.own.revisions
            or pair.value in unanswered
            or (yield from self._is_touched_progress(pair, deadline))
        ):
            earlier_puts = pair.version - 1 - claimed_version
            if earlier_puts <= bisect_left(revisions, pair.mod_revision):
                return None
            pair = yield from self._before(pair, deadline)
        return pair

    def adopt(self, now: KeyValue, job: KeyValue, deadline: float | None) -> Plan[None]:
        """Stand for a new job from now on, and write it again if progress hides it."""
        self.pair = now
        self.on_rewrite = "progress"  # a further write must not keep the claim from ending
        if job == now:
            return
        for lease in (job.lease, 0):  # that of a `ttl` may have ended when the key left it
            draft = Draft().when(*self.is_at(now.version))
            draft.then(put(self.key, job.value, lease=lease))
            with suppress(errors.LeaseNotFound):
                yield from commit_spare(self._engine, draft, bounded(self._engine, deadline))
                return

    def is_at(self, expected: int | None) -> list[Condition]:
        """Conditions that the item exists, with the expected version if there is one."""
        if expected == self.pair.version:  # the usual case needs only one
            return [mod_revision(self.key) == self.pair.mod_revision]
        exists = create_revision(self.key) == self.pair.create_revision
        return [exists] if expected is None else [exists, version(self.key) == expected]

    def is_same(self, now: KeyValue | None) -> bool:
        """Whether the item has not been deleted since it was claimed."""
        return now is not None and now.create_revision == self.pair.create_revision

    def _is_touched_progress(self, pair: KeyValue, deadline: float | None) -> Plan[bool]:
        # A touch of the claimed value looks like a producer's put of the same job with a `ttl`.
        if not (pair.lease and self.own.revisions) or pair.value == self.pair.value:
            return False
        before = yield from self._before(pair, deadline)
        return before is not None and before.value == pair.value

    def _before(self, pair: KeyValue, deadline: float | None) -> Plan[KeyValue | None]:
        request = range_request(self.key, revision=pair.mod_revision - 1)
        return only((yield from read(self._engine, request, deadline)))
