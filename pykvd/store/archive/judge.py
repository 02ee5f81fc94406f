"""Decides whether a snapshot is sound, so that the backups before it may be pruned (deleted).

Both the leader and `pykvctl backup prune` prune. A snapshot counts as good only after it has been
read back whole. The command reads the snapshot with which the retention window starts, and so does
the cluster's leader if the archive is a directory. Downloads from an object store cost money, so
there the leader reads only if none of the snapshots that the pruning keeps is known to be good. It
then reads the newest one, which will be kept longest.

If the object store denies reads, the pruning trusts unread snapshots. Otherwise such an archive
would grow for ever.
"""

from collections.abc import Iterable
from functools import partial
from math import inf

from pykvd.store.archive import DeniedError, StoreError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.objects import PASSED, Archive, Finding
from pykvd.store.archive.timeline import Archived


class ReadEndedError(Exception):
    """The read of a snapshot was given up, because the server stops."""


class SnapshotReads:
    """Reads archived snapshots to check them, and remembers the results. Threads may share it."""

    def __init__(self, archive: Archive) -> None:
        self.archive = archive
        #: The failures, and the passes of whole reads. A finding lapses if its snapshot is resized.
        self.findings: dict[Archived, Finding] = {}
        #: The size that each snapshot had at its upload, or else at its first check.
        self.sizes: dict[Name, int] = {}
        self._size_max = inf

    def end_reads(self, above_bytes: float = 0) -> None:
        """Abort reads of snapshots larger than `above_bytes`, so that a member can stop promptly.

        Such reads, present and future, raise ReadEndedError.
        """
        self._size_max = above_bytes

    def check(self, snapshot: Archived, *, whole: bool = True, again: bool = False) -> Finding:
        """Read a snapshot unless it has a finding; `again` doubts a pass. Raises StoreError."""
        self.sizes.setdefault(snapshot.name, snapshot.size)
        finding = self.findings.get(snapshot)
        if finding is not None and not (again and finding == PASSED):
            return finding
        on_piece = partial(self._end_if_stopping, snapshot)
        finding = self.archive.check(snapshot.name, whole=whole, on_piece=on_piece)
        if whole or finding.problem:
            self.findings[snapshot] = finding
        return finding

    def is_resized(self, snapshot: Archived) -> bool:
        """Return whether a snapshot is listed with another size than it had."""
        return self.sizes.get(snapshot.name, snapshot.size) != snapshot.size

    def damaged(self) -> list[Name]:
        """Return the snapshots in which a read has found damage."""
        findings = self.findings.copy().items()
        return [each.name for each, found in findings if found.problem and not found.lacks_key]

    def _end_if_stopping(self, snapshot: Archived) -> None:
        if snapshot.size > self._size_max:
            raise ReadEndedError

    def forget_removed(self, catalog: Catalog, newest: Name) -> None:
        """Forget the snapshots before `newest` that a listing of the whole archive lacks."""
        listed = {each for timeline in catalog.timelines for each in timeline.snapshots}
        for each in self.findings.copy().keys() - listed:
            if each.name.until < newest.until:
                self.findings.pop(each, None)
        for name in self.sizes.copy().keys() - {each.name for each in listed}:
            if name.until < newest.until:
                self.sizes.pop(name, None)


class Judge:
    """Judges the snapshots for one pruning, and collects what was wrong. Its calls block.

    `own` is the timeline of the leader that prunes; the command has none.
    """

    def __init__(self, reads: SnapshotReads, catalog: Catalog, own: Timeline | None = None) -> None:
        self._reads = reads
        self._archive = reads.archive
        self._catalog = catalog
        self._own = own
        self._problems: dict[Archived, str] = {}
        self._last_read: Timeline | None = None
        #: The timelines of which the store has failed to deliver a snapshot.
        self.failures: dict[Timeline, StoreError] = {}
        #: Why a snapshot was relied on without a read; empty if none was.
        self.denial = ""

    @property
    def objection(self) -> str:
        """The problem of the first snapshot that was not sound; empty if all were."""
        return next(filter(None, self._problems.values()), "")

    def is_sound(self, snapshot: Archived, later: Iterable[Archived]) -> bool:
        """Return whether the backups before a snapshot may go, as `retention.IsSound` asks."""
        # The error of an earlier timeline may never end, so it holds back only that timeline.
        if snapshot.name.timeline in self.failures or self._own in self.failures:
            return False
        if snapshot not in self._problems:
            self._problems[snapshot] = self._problem(snapshot, later)
        return not self._problems[snapshot]

    def _problem(self, snapshot: Archived, later: Iterable[Archived]) -> str:
        try:
            finding = self._for_leader(snapshot, later) if self._own else self._by_hand(snapshot)
        # No snapshot can ever pass for a user that may not read, and the archive must not grow.
        except DeniedError as error:
            self.denial = str(error)
            return ""
        except StoreError as error:
            self.failures[self._last_read or snapshot.name.timeline] = error
            return str(error)
        return finding.problem

    def _by_hand(self, snapshot: Archived) -> Finding:
        finding = self._read(snapshot)
        if finding.lacks_key and not self._archive.has_keys:
            return self._archive.check_encrypted(snapshot.name)
        return finding

    def _for_leader(self, snapshot: Archived, later: Iterable[Archived]) -> Finding:
        """Pass a snapshot that is not known to be damaged, if it or a later one has passed."""
        findings = self._reads.findings
        is_free = not self._archive.is_remote or snapshot in findings
        is_suspect = not snapshot.size or self._reads.is_resized(snapshot)
        if (is_free or is_suspect) and not (finding := self._read(snapshot)).lacks_key:
            return finding
        staying = [snapshot, *later]
        if PASSED in map(findings.get, staying) or self._read(staying[-1]) == PASSED:
            return PASSED
        finding = self._read(snapshot)
        return PASSED if finding.lacks_key and self._had_another_key(snapshot) else finding

    def _had_another_key(self, snapshot: Archived) -> bool:
        """Return whether a replaced store had another key; it will write no snapshot with ours."""
        timeline = self._catalog.timeline(snapshot.name.timeline)
        if timeline is None or timeline.id == self._own:
            return False
        # An altered snapshot also fits no key, but the timeline's first one then does.
        return self._read(timeline.snapshots[0]).lacks_key

    def _read(self, snapshot: Archived) -> Finding:
        self._last_read = snapshot.name.timeline
        return self._reads.check(snapshot, again=not self._archive.is_remote)
