"""Searches the history of a prefix for the deletion that an undo means; see `accidents`."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.history import conversions, history
from pykvd.client.history.accidents import FAR_MORE, Deletions
from pykvd.client.history.replaying import compact_revision, replay_of_prefix
from pykvd.client.inputs import requests
from pykvd.client.services import calls, leases
from pykvd.client.values import Deletion
from pykvd.common import clocks
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.history.accidents import UndoCandidate
    from pykvd.client.history.replaying import Progress
    from pykvd.common.clocks import Duration

AT_ONCE: Final = timedelta(minutes=1)
"""An undo this soon after a deletion is assumed to come from a program that means that deletion."""
LISTED: Final = 20
"""The most deletions in a message."""


class Choice:
    """Finds the deletions below a prefix, and chooses the one to undo.

    Call `search` first. `timeout` is for each request.
    """

    def __init__(
        self, engine: Engine, prefix: bytes, timeout: Duration | None, *, without_lease: bool
    ) -> None:
        self._engine = engine
        self._prefix = prefix
        self._timeout = timeout
        self._without_lease = without_lease
        self._compacted = 0
        self._deletions = Deletions(0)
        # The next three attributes hold candidates for the undo. They leave out deletions that
        # cannot be undone because the keys' lease has ended.
        self._doubtful: list[UndoCandidate] = []
        self._expiries: list[UndoCandidate] = []
        self.last = 0
        """The revision of the last change, if it deleted several keys."""

    def search(self, progress: Progress) -> Plan[None]:
        """Read all history that is not compacted."""
        found = self._deletions = yield from self._read(progress)
        ids = [each.lease for each in (*found.doubtful, found.expiry, found.last) if each]
        ended = yield from ended_leases(self._engine, ids, self._timeout)
        self._doubtful = [each for each in found.doubtful if each.lease not in ended]
        if self._without_lease:
            ended.clear()
        if (expiry := found.expiry) and len(expiry.missing) > 1 and expiry.lease not in ended:
            self._expiries = [expiry]
        last = found.last
        if last and len(last.keys) > 1 and (last.lease not in ended or last in found.unrestored()):
            self.last = last.revision

    def _read(self, progress: Progress) -> Plan[Deletions]:
        engine = self._engine
        timeout = self._timeout
        converted: set[int] = set()
        while True:
            keys = requests.range_request(self._prefix, prefix=True, count_only=True)
            self._compacted = yield from compact_revision(engine, keys, timeout)
            keys.revision = self._compacted or 1
            try:
                count = (yield from calls.range_(engine, keys, timeout)).count
                deletions = Deletions(count, converted)
                replay = yield from replay_of_prefix(engine, self._prefix, timeout, progress)
                yield from replay.run(self._compacted + 1, deletions.take, prev_kv=True)
                found = yield from conversions.among(engine, deletions.of_old_jobs, timeout)
            # Another compaction has happened during the search, so start over.
            except errors.Compacted:
                continue
            if not found:
                return deletions
            converted |= found

    def own(self) -> int:
        """The revision at which this client has just deleted the prefix; else 0."""
        engine = self._engine
        request = requests.delete_request(self._prefix, prefix=True)
        since = engine.clock() - AT_ONCE.total_seconds()
        own = engine.deleted_ranges.last(prefix_of(engine), request, since)
        # This client's deletion is no longer the one to undo if a later one has emptied the prefix
        # of several keys. A later deletion of a single key is more likely routine work, and is
        # ignored.
        is_outdated = any(
            each.revision > own and each.emptied and len(each.missing) > 1
            for each in self._deletions.unrestored()
        )
        is_disregarded = own in self._deletions.disregarded
        return 0 if is_outdated or is_disregarded or own < self._compacted else own

    def emptying(self) -> Plan[int]:
        """The revision that emptied the prefix; raises NothingToUndo or AmbiguousUndo."""
        found = self._deletions
        chosen = found.emptying
        expiry = found.expiry
        if not (chosen and chosen.missing):
            settled = max(found.repaired, expiry.revision if expiry else 0)
            if self._doubtful and self._doubtful[-1].revision > settled:
                return (yield from self._last_doubtful())
            chosen = expiry or chosen
        if chosen is None:
            text = f"no deletion of all keys below {quote(self._prefix)} is left in the history"
            if partial := (yield from self.described(found.unrestored())):
                text += "; these deleted some"
            raise _nothing_to_undo(text, partial)
        yield from self._check_rivals(chosen)
        return chosen.revision

    def _check_rivals(self, chosen: UndoCandidate) -> Plan[None]:
        doubtful = [each for each in self._doubtful if each.missing]
        rivals = self._deletions.competitors(chosen.revision) + self._deletions.rivals(chosen)
        rivals += [each for each in self._expiries if each is not chosen]
        others = self._deletions.others(chosen.revision)
        if chosen.has_data and len(chosen.missing) > FAR_MORE:
            others += doubtful
        elif chosen.missing:
            rivals += doubtful
        # What is left in `others` may be routine work, such as a finished job. That is no rival of
        # an accident that has just happened.
        has_later = any(max(each.revision, self.last) > chosen.revision for each in others)
        if rivals or (has_later and not (yield from self._is_recent(chosen))):
            raise (yield from self._ambiguous([chosen, *rivals, *others]))

    def last_change(self) -> Plan[int]:
        """Return `last`; raises AmbiguousUndo if another deletion could be meant."""
        last = self._deletions.last
        if last and (competitors := self._deletions.competitors(last.revision)):
            raise (yield from self._ambiguous([last, *competitors, *self.others(last.revision)]))
        return self.last

    def _ambiguous(self, candidates: list[UndoCandidate]) -> Plan[errors.AmbiguousUndo]:
        def call(revision: int) -> str:
            options = ", without_lease=True" if self._without_lease else ""
            return f"undo({self._prefix!r}, prefix=True, revision={revision}{options})"

        deletions = yield from self.described(candidates)
        error = errors.AmbiguousUndo(ambiguity(self._prefix, deletions, call))
        error.deletions = deletions
        return error

    def _last_doubtful(self) -> Plan[int]:
        """Choose the last deletion for the undo, though it may be routine work, as of a queue.

        Returns its revision, or raises NothingToUndo.

        The deletion is chosen only if it is undone at once and no other deletion could be meant.
        """
        last = self._doubtful[-1]
        others = self.others(last.revision)
        at_once = last is self._deletions.last and (yield from self._is_recent(last))
        if not others and (at_once or not last.missing):
            return last.revision
        text = (
            f"the last deletion of all keys below {quote(self._prefix)} may be the everyday work "
            "of a queue, barrier or election; nothing was written"
        )
        raise _nothing_to_undo(text, (yield from self.described([*others, last])))

    def others(self, revision: int) -> list[UndoCandidate]:
        """Return the deletions other than that of `revision` which a user may mean."""
        found = *self._deletions.others(revision), *self._doubtful, *self._expiries
        return [each for each in found if each.missing and each.revision != revision]

    def unrestored(self) -> list[UndoCandidate]:
        """All deletions that may have been accidents, and whose keys are not all back yet."""
        return list({*self._deletions.unrestored(), *self.others(0)})

    @property
    def expired(self) -> dict[bytes, int]:
        """The keys that got a lease and expired, each with its last revision without a lease."""
        return self._deletions.expired

    def _is_recent(self, deletion: UndoCandidate) -> Plan[bool]:
        """Whether a deletion happened within `AT_ONCE`, or the server does not know its time."""
        times = yield from history.times(self._engine, [deletion.revision], self._timeout)
        oldest = clocks.wall() - AT_ONCE.total_seconds()
        return all(time.timestamp() >= oldest for time in times.values())

    def described(self, found: list[UndoCandidate]) -> Plan[list[Deletion]]:
        """Describe deletions for the user, with their times, the oldest first."""
        by_revision = {each.revision: each for each in found}
        times = yield from history.times(self._engine, sorted(by_revision), self._timeout)
        return [
            Deletion(revision, times.get(revision), each.deleted, len(each.missing))
            for revision, each in sorted(by_revision.items())
        ]


def ended_leases(engine: Engine, ids: Iterable[int], timeout: Duration | None) -> Plan[set[int]]:
    """Return the ids of the leases that no longer exist."""
    ended = set()
    for lease in set(ids) - {0}:
        if (yield from leases.time_to_live(engine, lease, timeout, keys=False)).ttl <= 0:
            ended.add(lease)
    return ended


def listing(deletions: Sequence[Deletion]) -> str:
    """Format one line for each deletion; of too many, list those that lack the most keys."""
    largest = sorted(deletions, key=lambda each: (each.missing, each.revision))[-LISTED:]
    lines = list(map(_line, sorted(largest, key=lambda each: each.revision)))
    if more := len(deletions) - len(largest):
        lines.append(f"  and {more} more")
    return "\n".join(lines)


def ambiguity(prefix: bytes, deletions: Sequence[Deletion], spell: Callable[[int], str]) -> str:
    """Return the text of AmbiguousUndo; `spell` gives the command that undoes a revision."""
    head = f"several deletions below {quote(prefix)} could be meant; nothing was written:"
    return "\n".join([head, *(f"{_line(each)}: `{spell(each.revision)}`" for each in deletions)])


def _line(deletion: Deletion) -> str:
    time = f" at {deletion.time:%Y-%m-%dT%H:%M:%SZ}" if deletion.time else ""
    counts = f"{deletion.deleted} deleted, {deletion.missing} still missing"
    return f"  revision {deletion.revision}{time}: {counts}"


def _nothing_to_undo(text: str, deletions: list[Deletion]) -> errors.NothingToUndo:
    """An error that lists the deletions to choose from, if there are any."""
    if not deletions:
        return errors.NothingToUndo(text)
    error = errors.NothingToUndo(f"{text}:\n{listing(deletions)}")
    error.deletions = deletions
    error.add_note("hint: pass revision= for each deletion that you want to undo")
    return error
