"""Takes back the deletion of a prefix. No later change is lost."""

from __future__ import annotations

from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Final

from pykvd.client import errors, txn
from pykvd.client.core.engine import prefix_of
from pykvd.client.inputs import requests
from pykvd.client.services import batches, calls, delays, history, leases
from pykvd.client.services.accidents import Deletions
from pykvd.client.services.recipe_keys import is_held
from pykvd.client.services.replaying import Replay, compact_revision
from pykvd.client.values import Deletion, KeyChange, TxnResult, UndoResult
from pykvd.common import clocks
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.services.accidents import Candidate
    from pykvd.client.services.replaying import Progress
    from pykvd.client.values import Event, KeyValue
    from pykvd.common.clocks import Duration

AT_ONCE: Final = timedelta(minutes=1)
"""An undo this soon after a deletion is taken for a program's, which means that deletion."""
LISTED: Final = 20
"""The most deletions in a message."""


class PrefixUndo:
    """One undo below a prefix; `timeout` is for each request."""

    def __init__(
        self,
        engine: Engine,
        prefix: bytes,
        timeout: Duration | None,
        progress: Progress,
        *,
        without_lease: bool,
        dry_run: bool,
    ) -> None:
        self._engine = engine
        self._prefix = prefix
        self._timeout = timeout
        self._progress = progress
        self._without_lease = without_lease
        self._dry_run = dry_run

    def run(self, wanted: int) -> Plan[UndoResult]:
        """Undo the deletions of revision `wanted`, or for 0 the accident."""
        if not wanted and (result := (yield from self._undo_own())):
            return result
        others: list[Deletion] = []
        if not wanted:
            wanted, others = yield from self._accident()
        result = yield from self._undo(wanted)
        result.other_deletions = others
        return result

    # Which deletion

    def _undo_own(self) -> Plan[UndoResult | None]:
        """Undo the deletion of the prefix that this client has just made, if there is one."""
        engine, request = self._engine, requests.delete_request(self._prefix, prefix=True)
        since = engine.clock() - AT_ONCE.total_seconds()
        if not (own := engine.deleted_ranges.last(prefix_of(engine), request, since)):
            return None
        try:
            result = yield from self._undo(own)
        except errors.KeyChanged:  # a later deletion has taken its keys
            return None
        return result if result.changes or result.skipped or result.lease_ended else None

    def _accident(self) -> Plan[tuple[int, list[Deletion]]]:
        """The revision that is meant, and other deletions whose keys are missing.

        Raises NothingToUndo or AmbiguousUndo.
        """
        deletions = yield from self._deletions()
        chosen, expiry = deletions.emptying, deletions.expiry
        rivals: list[Candidate] = []
        if expiry and not (chosen and chosen.missing):
            chosen = expiry
        elif expiry and (yield from self._could_be_meant(expiry)):
            rivals.append(expiry)
        if chosen is None:
            text = self._none("of all keys")
            if partial := (yield from self._described(deletions.unrestored())):
                text += f"; these deleted some:\n{listing(partial)}"
            raise _with_hint(errors.NothingToUndo(text), partial)
        rivals += deletions.rivals(chosen)
        others = deletions.others(chosen)
        if rivals or (others and not (yield from self._is_recent(chosen))):
            found = yield from self._described([chosen, *rivals, *others])
            error = errors.AmbiguousUndo(
                f"several deletions below {quote(self._prefix)} could be meant; "
                f"nothing was written:\n{listing(found)}"
            )
            error.deletions = found
            raise _with_hint(error, found)
        return chosen.revision, (yield from self._described(others))

    def _deletions(self) -> Plan[Deletions]:
        engine, timeout = self._engine, self._timeout
        while True:
            keys = requests.range_request(self._prefix, prefix=True, count_only=True)
            last = (yield from calls.range_(engine, keys, timeout)).revision
            compacted = yield from compact_revision(engine, keys, timeout)
            keys.revision = compacted or 1
            try:
                deletions = Deletions((yield from calls.range_(engine, keys, timeout)).count)
                replay = Replay(engine, keys, last, timeout, self._progress)
                yield from replay.run(compacted + 1, deletions.take, prev_kv=True)
            except errors.Compacted:  # again, just now
                continue
            return deletions

    def _could_be_meant(self, expiry: Candidate) -> Plan[bool]:
        """Whether it has several keys with one lease, which this undo would put back."""
        if len(expiry.missing) <= 1:
            return False
        some, before = expiry.keys[:1], expiry.revision - 1
        found = yield from batches.read(self._engine, some, before, self._timeout)
        return not (yield from self._ended_leases([kv for kv in found if kv]))

    def _is_recent(self, deletion: Candidate) -> Plan[bool]:
        """True also if the server does not know the time."""
        times = yield from history.times(self._engine, [deletion.revision], self._timeout)
        oldest = clocks.wall() - AT_ONCE.total_seconds()
        return all(time.timestamp() >= oldest for time in times.values())

    def _described(self, found: list[Candidate]) -> Plan[list[Deletion]]:
        by_revision = {each.revision: each for each in found}
        times = yield from history.times(self._engine, sorted(by_revision), self._timeout)
        return [
            Deletion(revision, times.get(revision), each.deleted, len(each.missing))
            for revision, each in sorted(by_revision.items())
        ]

    def _none(self, which: str) -> str:
        return f"no deletion {which} below {quote(self._prefix)} is left in the history"

    # Putting it back

    def _deleted_at(self, revision: int) -> Plan[tuple[list[bytes], set[bytes]]]:
        """The keys that a revision deleted, and those of them that have changed since."""
        deleted, changed = set[bytes](), set[bytes]()

        def take(events: list[Event]) -> None:
            if events[0].revision == revision:
                deleted.update(event.key for event in events if event.deleted)
            else:
                changed.update(event.key for event in events if event.key in deleted)

        keys = requests.range_request(self._prefix, prefix=True, count_only=True)
        last = (yield from calls.range_(self._engine, keys, self._timeout)).revision
        replay = Replay(self._engine, keys, last, self._timeout, self._progress)
        try:
            yield from replay.run(revision, take)
        except errors.Compacted:
            return [], set()
        return sorted(deleted), changed

    def _undo(self, revision: int) -> Plan[UndoResult]:
        engine, timeout = self._engine, self._timeout
        keys, changed = yield from self._deleted_at(revision)
        if not keys:
            raise errors.NothingToUndo(self._none(f"at revision {revision}"))
        unchanged = [key for key in keys if key not in changed]
        found = yield from batches.read(engine, unchanged, revision - 1, timeout)
        # Their clients have gone on, and a lock that came back would block until its lease ends.
        held = [kv.key for kv in found if kv and is_held(kv)]
        pairs = [kv for kv in found if kv and not is_held(kv)]
        ended = yield from self._ended_leases(pairs)
        lease_ended = [kv.key for kv in pairs if kv.lease in ended]
        pairs = [kv for kv in pairs if kv.lease not in ended]
        delayed = yield from delays.cut_short(engine, [kv.key for kv in pairs], revision, timeout)
        if not self._dry_run:
            with keeping_history(revision):
                pairs = yield from self._restore(pairs)
        restored = {kv.key for kv in pairs}
        explained = {*restored, *held, *lease_ended}
        skipped = [key for key in keys if key not in explained]
        if not pairs:
            yield from self._check_nothing_is_due(revision, skipped, lease_ended)
        changes = [KeyChange(revision, kv, None) for kv in pairs]
        result = UndoResult(revision, changes, skipped, lease_ended)
        result.held, result.freed_early = held, [key for key in delayed if key in restored]
        return result

    def _check_nothing_is_due(
        self, revision: int, skipped: list[bytes], lease_ended: list[bytes]
    ) -> Plan[None]:
        """After an undo that put nothing back, raise if keys are missing and none has worked."""
        old = yield from batches.read(self._engine, skipped, revision - 1, self._timeout)
        new = yield from batches.read(self._engine, skipped, 0, self._timeout)
        both = [(was, now) for was, now in zip(old, new, strict=True) if was and not is_held(was)]
        missing = len(lease_ended) + sum(now is None for _, now in both)
        if not missing or any(
            now and not now.lease and now.value == was.value for was, now in both
        ):
            return
        text = (
            f"none of the missing keys of revision {revision} below {quote(self._prefix)} "
            "can be restored"
        )
        error: errors.EtcdError
        if lease_ended:
            error = errors.LeaseNotFound(f"{text}: the leases of {len(lease_ended)} have ended")
            error.add_note("hint: without_lease=True restores them; touch() then gives them a ttl")
        else:
            error = errors.KeyChanged(f"{text}: they were written and deleted again since")
            error.add_note("hint: history(prefix=True) lists the later deletions")
        raise error

    def _ended_leases(self, pairs: list[KeyValue]) -> Plan[set[int]]:
        ended = set()
        for lease in () if self._without_lease else {kv.lease for kv in pairs} - {0}:
            info = yield from leases.time_to_live(self._engine, lease, self._timeout, keys=False)
            if info.ttl <= 0:
                ended.add(lease)
        return ended

    def _restore(self, pairs: list[KeyValue]) -> Plan[list[KeyValue]]:
        """Put those of the keys that are still absent, and return them."""
        restored: list[KeyValue] = []

        def put_back(kv: KeyValue) -> txn.Draft:
            lease = None if self._without_lease else kv.lease
            put = txn.put(kv.key, kv.value, lease=lease)
            return txn.Draft().when(txn.mod_revision(kv.key) == 0).then(put)

        def send(some: slice, _: int) -> Plan[None]:
            drafts = list(map(put_back, pairs[some]))
            whole = txn.Draft().then(*map(txn.nested, drafts)) if len(drafts) > 1 else drafts[0]
            done = yield from txn.commit(self._engine, whole.request, self._timeout)
            results = done.responses if len(drafts) > 1 else [done]
            for kv, result in zip(pairs[some], results, strict=True):
                if isinstance(result, TxnResult) and result.succeeded:
                    restored.append(kv)

        prefix = prefix_of(self._engine)
        # The condition has the key too.
        sizes = [len(prefix) + 2 * len(kv.key) + len(kv.value) for kv in pairs]
        yield from batches.in_batches(self._engine, sizes, send, lambda max_ops: max_ops - 1)
        return restored


@contextmanager
def keeping_history(revision: int) -> Iterator[None]:
    """Add a note to NoSpace: the usual way to room drops what an undo of `revision` needs."""
    try:
        yield
    except errors.NoSpace as error:
        error.add_note(
            "hint: a compaction of all history would drop the old values for good. If you make "
            f"room so, go no further than `pykvctl compaction --physical {revision - 1}`; then "
            "`pykvctl defrag --cluster`, and undo again"
        )
        raise


def listing(deletions: Sequence[Deletion]) -> str:
    """A line for each deletion; of too many, for those that lack the most keys."""
    largest = sorted(deletions, key=lambda each: (each.missing, each.revision))[-LISTED:]
    lines = [
        f"  revision {each.revision}"
        + (f" at {each.time:%Y-%m-%dT%H:%M:%SZ}" if each.time else "")
        + f": {each.deleted} deleted, {each.missing} still missing"
        for each in sorted(largest, key=lambda each: each.revision)
    ]
    if more := len(deletions) - len(largest):
        lines.append(f"  and {more} more")
    return "\n".join(lines)


def _with_hint(error: errors.EtcdError, deletions: list[Deletion]) -> errors.EtcdError:
    if deletions:
        error.add_note("hint: pass revision= for each deletion that you want to undo")
    return error
