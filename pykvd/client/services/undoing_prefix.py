"""Takes back the deletion of a prefix. No later change is lost."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors, txn
from pykvd.client.core.engine import prefix_of
from pykvd.client.inputs import requests
from pykvd.client.services import batches, calls, delays, history, leases
from pykvd.client.services.accidents import FAR_MORE, Deletions
from pykvd.client.services.recipe_keys import is_held, may_be_held
from pykvd.client.services.replaying import Replay, compact_revision
from pykvd.client.services.rescue_advice import keeping_history
from pykvd.client.values import Deletion, KeyChange, TxnResult, UndoResult
from pykvd.common import clocks
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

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


class Stop(NamedTuple):
    """How far an undo had come when a write failed or was interrupted."""

    revision: int
    restored: int
    total: int

    def __str__(self) -> str:
        return (
            f"at least {self.restored} of {self.total} keys of revision {self.revision} "
            "are restored"
        )


def note_stop(error: BaseException, stop: Stop) -> None:
    """Tell a program's user how to go on."""
    error.add_note(f"{stop}; undo with revision={stop.revision} does the rest")


class PrefixUndo:
    """One undo below a prefix; `timeout` is for each request."""

    def __init__(
        self,
        engine: Engine,
        prefix: bytes,
        timeout: Duration | None,
        progress: Progress,
        on_stop: Callable[[BaseException, Stop], None],
        *,
        without_lease: bool,
        dry_run: bool,
    ) -> None:
        self._engine = engine
        self._prefix = prefix
        self._timeout = timeout
        self._progress = progress
        self._on_stop = on_stop
        self._without_lease = without_lease
        self._dry_run = dry_run

    def run(self, wanted: int) -> Plan[UndoResult]:
        """Undo the deletions of revision `wanted`, or for 0 the accident."""
        if wanted:
            return (yield from self._undo(wanted, is_named=True))
        if result := (yield from self._undo_own()):
            return result
        revision, others = yield from self._accident()
        result = yield from self._undo(revision)
        result.other_deletions = others
        return result

    # Which deletion

    def _undo_own(self) -> Plan[UndoResult | None]:
        """Undo the deletion of the prefix that this client has just made, if there is one."""
        engine, request = self._engine, requests.delete_request(self._prefix, prefix=True)
        since = engine.clock() - AT_ONCE.total_seconds()
        if not (own := engine.deleted_ranges.last(prefix_of(engine), request, since)):
            return None
        later = Deletions(0)
        try:
            yield from self._search(later, own + 1)
        except errors.Compacted:
            return None
        # A single key is more likely the application's; several were a deletion like our own.
        lacking = [each for each in later.unrestored() if each.emptied]
        if any(len(each.missing) > 1 for each in lacking):
            return None
        lacking += [each for each in (yield from self._doubtful(later)) if each.missing]
        others = yield from self._described(lacking)
        try:
            result = yield from self._undo(own)
        except errors.KeyChanged:  # a later deletion has taken its keys
            return None
        result.other_deletions = others
        return result

    def _accident(self) -> Plan[tuple[int, list[Deletion]]]:
        """The revision that is meant, and other deletions whose keys are missing.

        Raises NothingToUndo or AmbiguousUndo.
        """
        deletions = yield from self._deletions()
        chosen, expiry = deletions.emptying, deletions.expiry
        doubtful = yield from self._doubtful(deletions)
        if doubtful and not (chosen and chosen.missing):
            settled = max(deletions.repaired, expiry.revision if expiry else 0)
            if doubtful[-1].revision > settled:
                return (yield from self._last_doubtful(deletions, doubtful)), []
        doubtful = [each for each in doubtful if each.missing]
        rivals: list[Candidate] = []
        if expiry and not (chosen and chosen.missing):
            chosen = expiry
        elif expiry and (yield from self._could_be_meant(expiry)):
            rivals.append(expiry)
        if chosen is None:
            text = self._none("of all keys")
            if partial := (yield from self._described(deletions.unrestored())):
                text += "; these deleted some"
            raise _offering(errors.NothingToUndo, text, partial)
        rivals += deletions.rivals(chosen)
        others = deletions.others(chosen)
        if chosen.has_data and len(chosen.missing) > FAR_MORE:
            others += doubtful
        elif chosen.missing:
            rivals += doubtful
        if rivals or (others and not (yield from self._is_recent(chosen))):
            text = (
                f"several deletions below {quote(self._prefix)} could be meant; nothing was written"
            )
            found = yield from self._described([chosen, *rivals, *others])
            raise _offering(errors.AmbiguousUndo, text, found)
        return chosen.revision, (yield from self._described([*others, *doubtful]))

    def _last_doubtful(self, deletions: Deletions, doubtful: list[Candidate]) -> Plan[int]:
        """Its revision, if it is undone at once and nothing else could be meant; else raise."""
        last = doubtful[-1]
        others = deletions.others(last) + [each for each in doubtful[:-1] if each.missing]
        if deletions.expiry and (yield from self._could_be_meant(deletions.expiry)):
            others.append(deletions.expiry)
        at_once = last.revision == deletions.newest and (yield from self._is_recent(last))
        if not others and (at_once or not last.missing):
            return last.revision
        text = (
            f"the last deletion of all keys below {quote(self._prefix)} may be the everyday work "
            "of a queue, barrier or election; nothing was written"
        )
        raise _offering(errors.NothingToUndo, text, (yield from self._described([*others, last])))

    def _doubtful(self, deletions: Deletions) -> Plan[list[Candidate]]:
        """Without those whose lease has ended, as they cannot be undone."""
        ended = yield from self._ended(each.lease for each in deletions.doubtful)
        return [each for each in deletions.doubtful if each.lease not in ended]

    def _deletions(self) -> Plan[Deletions]:
        engine, timeout = self._engine, self._timeout
        while True:
            keys = requests.range_request(self._prefix, prefix=True, count_only=True)
            compacted = yield from compact_revision(engine, keys, timeout)
            keys.revision = compacted or 1
            try:
                deletions = Deletions((yield from calls.range_(engine, keys, timeout)).count)
                yield from self._search(deletions, compacted + 1)
            except errors.Compacted:  # again, just now
                continue
            return deletions

    def _search(self, deletions: Deletions, first: int) -> Plan[None]:
        yield from (yield from self._replay()).run(first, deletions.take, prev_kv=True)

    def _replay(self) -> Plan[Replay]:
        """Of the prefix, up to now."""
        keys = requests.range_request(self._prefix, prefix=True, count_only=True)
        last = (yield from calls.range_(self._engine, keys, self._timeout)).revision
        return Replay(self._engine, keys, last, self._timeout, self._progress)

    def _could_be_meant(self, expiry: Candidate) -> Plan[bool]:
        """Whether it has several keys with one lease, which this undo would put back."""
        if len(expiry.missing) <= 1:
            return False
        return self._without_lease or not (yield from self._ended([expiry.lease]))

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

        replay = yield from self._replay()
        try:
            yield from replay.run(revision, take)
        except errors.Compacted:
            return [], set()
        return sorted(deleted), changed

    def _undo(self, revision: int, *, is_named: bool = False) -> Plan[UndoResult]:
        engine, timeout = self._engine, self._timeout
        keys, changed = yield from self._deleted_at(revision)
        if not keys:
            raise errors.NothingToUndo(self._none(f"at revision {revision}"))
        unchanged = [key for key in keys if key not in changed]
        found = yield from batches.read(engine, unchanged, revision - 1, timeout)
        pairs = [kv for kv in found if kv]
        # Their clients have gone on, and a lock that came back would block until its lease ends.
        held = {kv.key for kv in pairs if is_held(kv) or may_be_held(kv)}
        # A service comes back if nothing else can be meant; an election must never be permanent.
        services = [kv for kv in pairs if may_be_held(kv) and not self._without_lease]
        leased = [kv for kv in pairs if kv.key not in held and not self._without_lease]
        ended = yield from self._ended(kv.lease for kv in services + leased)
        need_revision = {kv.key for kv in services if kv.lease not in ended}
        if is_named or len(held) == len(keys):
            held, need_revision = held - need_revision, set()
        pairs = [kv for kv in pairs if kv.key not in held]
        lease_ended = [kv.key for kv in pairs if kv.lease in ended]
        pairs = [kv for kv in pairs if kv.lease not in ended]
        delayed = yield from delays.cut_short(engine, [kv.key for kv in pairs], revision, timeout)
        if not self._dry_run:
            with keeping_history(revision - 1, "undo"):
                pairs = yield from self._restore(revision, pairs)
        restored = {kv.key for kv in pairs}
        explained = {*restored, *held, *lease_ended}
        skipped = [key for key in keys if key not in explained]
        if not pairs:
            yield from self._check_nothing_is_due(revision, skipped, lease_ended, held)
        changes = [KeyChange(revision, kv, None) for kv in pairs]
        result = UndoResult(revision, changes, skipped, lease_ended)
        result.held, result.need_revision = sorted(held), sorted(need_revision)
        result.freed_early = [key for key in delayed if key in restored]
        return result

    def _check_nothing_is_due(
        self, revision: int, skipped: list[bytes], lease_ended: list[bytes], held: set[bytes]
    ) -> Plan[None]:
        """After an undo that put nothing back, raise if keys are missing and none has worked."""
        old = yield from batches.read(self._engine, skipped, revision - 1, self._timeout)
        new = yield from batches.read(self._engine, skipped, 0, self._timeout)
        both = [(was, now) for was, now in zip(old, new, strict=True) if was and not is_held(was)]
        deleted_again = any(now is None for _, now in both)
        if not (lease_ended or deleted_again or held) or any(
            now and now.lease in {0, was.lease} and now.value == was.value for was, now in both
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
        elif deleted_again:
            error = errors.KeyChanged(f"{text}: they were written and deleted again since")
            error.add_note("hint: history(prefix=True) lists the later deletions")
        else:
            error = errors.NothingToUndo(
                f"{text}: they may stand for a lock, election or claim, which would block; "
                f"if one does not, undo it as a single key, such as {quote(min(held))}"
            )
        raise error

    def _ended(self, ids: Iterable[int]) -> Plan[set[int]]:
        ended = set()
        for lease in set(ids) - {0}:
            info = yield from leases.time_to_live(self._engine, lease, self._timeout, keys=False)
            if info.ttl <= 0:
                ended.add(lease)
        return ended

    def _restore(self, revision: int, pairs: list[KeyValue]) -> Plan[list[KeyValue]]:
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
        try:
            yield from batches.in_batches(self._engine, sizes, send, lambda max_ops: max_ops - 1)
        except (errors.EtcdError, KeyboardInterrupt) as error:
            if restored or isinstance(error, KeyboardInterrupt) or error.maybe_applied:
                self._on_stop(error, Stop(revision, len(restored), len(pairs)))
            raise
        return restored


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


def _offering(
    kind: type[errors.AmbiguousUndo | errors.NothingToUndo], text: str, deletions: list[Deletion]
) -> errors.EtcdError:
    """An error that lists the deletions to choose from, if there are any."""
    if not deletions:
        return kind(text)
    error = kind(f"{text}:\n{listing(deletions)}")
    error.deletions = deletions
    error.add_note("hint: pass revision= for each deletion that you want to undo")
    return error
