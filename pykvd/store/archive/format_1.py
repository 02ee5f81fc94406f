"""Orders a history of format 1, whose names have revisions but no entries of the Raft log.

Users, roles and leases change without a new revision. So a log may begin and end at the same one,
and among the objects that end at one revision the labels have to serve as sequence numbers.
`pykvd.cluster.archiver.archive_formats` keeps them so whatever the clock does; earlier releases
did not.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from pykvd.store.archive.history import Archived, RestorableHistory, Run, connected
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.mvcc.timeline import TOLERANCE_NS


def is_keyless(name: Name) -> bool:
    """Whether an object is a log without a new revision."""
    return name.kind is ObjectKind.LOG and name.first == name.last


class HistoryOfFormat1(RestorableHistory):
    """A history in which a hole may lie within one revision."""

    def _ordered(self, objects: Iterable[Archived]) -> list[Archived]:
        by_label = super()._ordered(objects)
        logs = (each.name for each in reversed(by_label) if each.name.kind is ObjectKind.LOG)
        leaving = {each.first: each for each in logs if not is_keyless(each)}
        #: Logs whose place among the objects of their revision is unknown.
        self._unplaced: set[Name] = set()
        ordered: list[Archived] = []
        for revision, members in groupby(by_label, lambda each: each.name.last):
            group = list(members)
            names = [each.name for each in group]
            if not _in_order(names, leaving.get(revision)):
                group.sort(key=lambda each: is_keyless(each.name))
                if sum(each.span[0] == revision for each in names) > 1:
                    self._unplaced.update(filter(is_keyless, names))
            ordered += group
        return ordered

    def _connected(self) -> Iterator[list[Archived]]:
        """Revisions do not show what an unusable object had, so the run ends before it."""
        part: list[Archived] = []
        for position, each in enumerate(self.objects):
            name = each.name
            if name not in self._bad and name not in self._unplaced:
                part.append(each)
            elif name in self._unplaced or not self._is_repeated(name, position):
                yield from connected(part)
                part = []
        yield from connected(part)

    def _is_repeated(self, name: Name, position: int) -> bool:
        """Whether a later log has all changes that an object has."""
        return any(
            later.kind is ObjectKind.LOG
            and later not in self._bad
            and later.first <= name.span[0]
            and (name.kind is ObjectKind.SNAPSHOT or later.since in (name.since, 0))
            for later, _ in self.objects[position + 1 :]
        )

    def orphans(self) -> list[Name]:
        """As for format 2, but the retention of 0.2.0 leaves the logs that end at a snapshot."""
        left = {each.name.last for each in self.snapshots}
        return [each for each in super().orphans() if each.last not in left]

    def closest(self, run: Run, revision: int) -> int:
        """Where a replay ends an object: inside a new leader's first log, tables may be unknown."""
        ends: list[int] = []
        for name, _ in run:
            if self.is_base(name) or self._leads_on(name, ends[-1]):
                ends.append(name.last)
        return min(ends, key=lambda each: abs(each - revision))

    def _is_newest(self, name: Name) -> bool:
        return name == self.newest

    def _leads_on(self, name: Name, at: int) -> bool:
        return name.span[0] <= at


def _in_order(names: Sequence[Name], leaving: Name | None) -> bool:
    """Whether the labels at one revision fit each other, and those of the log that leaves it."""
    logs = [each for each in names if each.kind is ObjectKind.LOG]
    keyless = [each for each in logs if is_keyless(each)]
    # Only a writer that keeps its labels in order leaves objects undated.
    if not keyless or not all(each.since for each in (*names, leaving) if each):
        return True
    if any(each.since > each.until for each in keyless):
        return False
    arriving = next((each for each in logs if not is_keyless(each)), None)
    if arriving and (is_keyless(names[0]) or keyless[0].until + TOLERANCE_NS < arriving.since):
        return False
    return not (leaving and leaving.until + TOLERANCE_NS < names[-1].until)
