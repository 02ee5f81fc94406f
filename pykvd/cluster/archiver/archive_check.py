"""Checks that the newest moment of a timeline can be restored, at a small and bounded cost.

Each check lists the objects from the newest snapshot on, and reads some of them back: those of a
directory in turn, and those of an object store only once, because downloads cost money.
Of an object that is too large for that it reads the beginning once, and compares the size.
It also tries the keys on one older snapshot, because a new snapshot hides that a key was lost.
"""

from collections.abc import Sequence
from typing import NamedTuple

from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.judge import SnapshotReads
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.timeline import Archived, RestorableTimeline

#: The budget for reading backups back: bytes per second between two checks, and the most bytes in
#: one check.
BYTES_PER_SECOND = 512 << 10
BYTES_MAX = 8 << 20
#: Each read counts as at least this many bytes of a check's budget, however small the object is.
REQUEST_BYTES = 128 << 10
#: To test that its encryption keys can still decrypt the backups, a member downloads at most this
#: fraction of the bytes that it has uploaded to a remote object store.
KEY_TRIALS_SHARE = 0.5


class Verdict(NamedTuple):
    """The result of checking whether the newest archived state of a cluster can be restored.

    `problem` is empty if it can. Otherwise `until_ns` is the newest restorable time, or 0.
    """

    problem: str = ""
    until_ns: int = 0


class Inspector:
    """Checks that a timeline can be restored, by reading a few objects back each time.

    It remembers which objects it has read. Its calls block.
    """

    def __init__(self, archive: Archive, interval_s: float) -> None:
        self._archive = archive
        self._budget = min(BYTES_MAX, interval_s * BYTES_PER_SECOND)
        self.snapshots = SnapshotReads(archive)
        self._sizes: dict[Name, int] = {}
        #: For each object, the number of the check that last read it.
        self._read_at: dict[Name, int] = {}
        self._checks = 0
        self._bad: dict[Name, str] = {}
        #: An upper bound on the bytes downloaded so far to test the encryption keys.
        self._tried_bytes = 0
        self.start_over()

    def start_over(self) -> None:
        """Test the encryption keys anew: other leaders may have written with their own keys."""
        #: The objects on which the encryption keys are still to be tested; None until they are
        #: listed.
        self._untried: list[Archived] | None = None
        #: The objects that were known to be bad when the encryption keys were last tested.
        self._known_bad: set[Name] = set()
        self._unreadable: Name | None = None

    def find_unreadable(self, snapshots: Sequence[Archived], uploaded: int) -> Name | None:
        """Try to decrypt one more archived object; return one that this member has no key for.

        Such an object is returned for as long as it exists. `snapshots` are the cluster's, in
        order; `uploaded` is the bytes that this member has sent. Raises StoreError.
        """
        is_first = self._untried is None
        if (untried := self._untried) is None:
            untried = self._untried = _spread([e for e in snapshots if e.name not in self._sizes])
        bad = [Archived(e, self._sizes[e]) for e in self._bad if e not in self._known_bad]
        self._known_bad = set(self._bad)
        untried[:0] = bad
        is_affordable = self._tried_bytes < KEY_TRIALS_SHARE * uploaded
        if untried and (is_first or bad or is_affordable or not self._archive.is_remote):
            name, size = untried[0]
            lacks_key = self._archive.lacks_key(name)
            # The test of the encryption keys reads only an object's first block, but the object
            # store sends more than that. So count more bytes as downloaded.
            self._tried_bytes += min(size, BYTES_MAX)
            self._unreadable = name if lacks_key else None
            if not lacks_key:
                del untried[0]
        return self._unreadable

    def check(self, catalog: Catalog, base: Name, reached: int) -> Verdict:
        """Check that the archived snapshot `base` and its logs can restore all up to `reached`.

        Raises StoreError.
        """
        if timeline := catalog.timeline(base.timeline):
            self._read_back(timeline)
        timeline = catalog.without(self._bad).timeline(base.timeline)
        if timeline is None or not timeline.runs:
            return Verdict(self._bad.get(base, f"{base} is missing"))
        end = timeline.runs[-1][-1].name
        # Report a problem if any archived object is unreadable. A restore might avoid that object,
        # but only by using other objects, which have not been checked.
        if end.span[1] >= reached and timeline.plan_newest() and not self._bad:
            return Verdict()
        missing = f"the object that follows {end} is missing"
        return Verdict(next(reversed(self._bad.values()), missing), end.until)

    def _read_back(self, timeline: RestorableTimeline) -> None:
        plan = timeline.plan_newest()
        needed = {plan.snapshot, *plan.logs} if plan else set()
        sizes = {name: size for name, size in timeline.objects if name in needed}
        self._bad = {name: text for name, text in self._bad.items() if name in needed}
        self._read_at = {name: self._read_at.get(name, 0) for name in sizes}
        for name, size in sizes.items():
            if self._sizes.get(name, size) != size:
                self._bad[name] = f"{name} is damaged: its size has changed"
        self._sizes = sizes
        self._checks += 1
        left = self._budget
        # Read the newest objects first, so that a member that lacks their encryption key finds out
        # at once.
        order = sorted(sizes, key=lambda name: (self._read_at[name], -name.span[1]))
        if plan and not self._read_at[plan.snapshot]:
            order.sort(key=lambda name: name != plan.snapshot)
        for number, name in enumerate(order):
            whole = sizes[name] <= self._budget
            if left <= 0 and number > 1:
                break
            if not self._read_at[name] or (whole and not self._archive.is_remote):
                self._read(name, whole=whole)
                left -= max(REQUEST_BYTES, sizes[name] if whole else 0)
        if plan:
            self._check_suspect(Archived(plan.snapshot, sizes[plan.snapshot]))

    def _check_suspect(self, snapshot: Archived) -> None:
        """Report a snapshot that has failed a pruning's read, or fails one for its odd size.

        The size alone proves nothing: a gateway may list other sizes than it was sent.
        """
        is_judged = self.snapshots.is_resized(snapshot) or snapshot in self.snapshots.findings
        if is_judged and (problem := self.snapshots.check(snapshot).problem):
            self._bad[snapshot.name] = problem

    def _read(self, name: Name, *, whole: bool) -> None:
        if name.kind is ObjectKind.SNAPSHOT:
            snapshot = Archived(name, self._sizes[name])
            again = whole and not self._archive.is_remote
            finding = self.snapshots.check(snapshot, whole=whole, again=again)
        else:
            finding = self._archive.check(name, whole=whole)
        if finding.problem:
            self._bad[name] = finding.problem
        self._read_at[name] = self._checks


def _spread(snapshots: Sequence[Archived]) -> list[Archived]:
    """Reorder snapshots (0, 4, 2, 6, 1, ...) so that the first few cover old and new ones alike."""
    later = sorted(range(1, len(snapshots)), key=lambda each: each & -each, reverse=True)
    return [*snapshots[:1], *(snapshots[each] for each in later)]
