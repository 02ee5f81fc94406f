"""Lets a recovered cluster begin above all revisions that an earlier cluster has given out.

A cluster is *recovered* if it was restored from a backup, or made from one surviving member by
--force-new-cluster. Its data cannot show which revisions the lost cluster went on to use, nor which
an earlier recovery from the same data has used. So one of its first log entries carries the
proposer's wall-clock time, converted to a revision, and the store *skips*, that is jumps, to that
revision. The converted time, called the *clock*, advances by 100,000 revisions a second, faster
than any cluster writes.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.clock_revisions import clock_revision
from pykvd.common.formats import BUMP_REVISION, marker_key
from pykvd.store.mvcc.gaps import SMALLEST_BUMP, Gap
from pykvd.store.mvcc.tables import META_TABLE, RECOVERY_KEY, RESTORED_KEY

if TYPE_CHECKING:
    from pykvd.store.mvcc.store import Store


class Recovery(NamedTuple):
    """The revision at which a recovered cluster began, and the `clock_revision` of that moment.

    A restore that relies on the clock sets `revision` to 0, which lifts the minimum that
    `followed_by` describes (`offline/revision_bump.py`).
    """

    revision: int = 0
    clock: int = 0

    @classmethod
    def stored_in(cls, meta: Mapping[bytes, bytes]) -> "Recovery":
        """Read a store's last recovery from its table `meta`; all zeros if it has had none."""
        return cls(*map(int, meta.get(RECOVERY_KEY, b"").split()))

    def encode(self) -> bytes:
        """Return the value that `stored_in` reads."""
        return b"%d %d" % self

    def followed_by(self, floor: int, clock: int) -> "Recovery":
        """Return the next recovery of the same data; its first revision is `floor` or higher.

        A recovery usually begins at `clock`. But it must also begin at least BUMP_REVISION above
        the previous one, `self`, and for some hours that minimum is ahead of the clock. Two
        recoveries from the same data in those hours would both begin at the minimum, and share
        revisions. So the minimum also advances with time, at half the clock's rate so that the
        clock overtakes it.
        """
        clock = max(clock, self.clock)
        if self.revision:
            floor = max(floor, self.revision + BUMP_REVISION + (clock - self.clock) // 2)
        return Recovery(max(floor, clock), clock)


class Recoveries:
    """Applies recoveries to a store.

    The callback `end_write` completes the store's current write, and sends its events to watchers.
    """

    def __init__(self, store: "Store", end_write: Callable[[], None]) -> None:
        self._store = store
        self._end_write = end_write
        self.last = Recovery()
        self._bumped_to = 0

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Load the last recovery from the store's table `meta`."""
        self.last = Recovery.stored_in(meta)
        self._bumped_to = int(meta.get(RESTORED_KEY, b"0"))

    @property
    def is_just_restored(self) -> bool:
        """Whether the store is still at the revision to which a restore has raised it.

        Members can disagree on this, because a restore by an older release does not record that
        revision. Applying a log entry must give the same result on all members, so it must not use
        this property.
        """
        return self._bumped_to == self._store.revision

    def clock_to_propose(self, time_ns: int) -> int:
        """Return the clock that a just restored member proposes at the wall-clock time `time_ns`.

        If the restore has relied on the clock, and this member's clock is behind the data, the
        usual minimum takes its place.
        """
        clock = clock_revision(time_ns)
        relies_on_clock = self.last.clock and not self.last.revision
        if relies_on_clock and clock < self.last.clock:
            return self._store.revision + BUMP_REVISION
        return clock

    def begin_forced(self, clock: int, *, relies_on_clock: bool) -> None:
        """Skip to a forced cluster's first revision.

        After an earlier recovery, revisions lie just behind the clock. Another billion would put
        the cluster hours ahead of the clock, and a later restore would begin below it. So such a
        cluster skips only to the clock, unless the clock is behind the data, and so must be wrong.
        """
        revision = self._store.revision
        if relies_on_clock and BUMP_REVISION < revision < clock:
            self.last = self.last._replace(revision=0)
            self.begin(revision, clock)
        else:
            self.begin(revision + BUMP_REVISION, clock)

    def begin(self, floor: int, clock: int) -> None:
        """Skip to a recovered cluster's first revision, at least `floor`, and record the recovery.

        The skipped revisions then count as compacted (`mvcc/gaps.py`).
        """
        store = self._store
        before = store.revision
        self.last = self.last.followed_by(floor, clock)
        if self.last.revision < before + SMALLEST_BUMP:
            self.last = self.last._replace(revision=before)
        else:
            self._skip_to(self.last.revision)
        store.backend.set(META_TABLE, RECOVERY_KEY, self.last.encode())

    def _skip_to(self, revision: int) -> None:
        store = self._store
        gap = Gap(store.revision, revision - 2)
        store.gaps.add(gap)
        store.revision = gap.after
        store.begin()
        store.put(marker_key(revision), b"%d" % gap.before, 0)
        self._end_write()
        store.begin()
        store.delete(marker_key(revision))
        self._end_write()
