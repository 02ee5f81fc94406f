"""Reads snapshots back, and tells the pruner on which of them it may rely.

The periodic check and the pruner share their findings, because downloads cost money. So a healthy
object store is asked for each snapshot only once.
"""

from collections.abc import Iterable
from threading import Lock

from pykvd.store.archive import DeniedError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.objects import Archive, Finding
from pykvd.store.archive.timeline import Archived

_PASSED = Finding()


class SnapshotChecks:
    """Checks snapshots, and remembers what it has found. Its calls block, except `uploaded`.

    Of a snapshot above `whole_bytes` it reads only the beginning, unless its size is suspect.
    """

    def __init__(self, archive: Archive, whole_bytes: float) -> None:
        self._archive = archive
        self._whole_bytes = whole_bytes
        #: The size that each snapshot had at its upload, or else at its first check.
        self._sizes: dict[Name, int] = {}
        #: A finding is about a name and a size, so it lapses if the snapshot is resized.
        self._findings: dict[Archived, Finding] = {}
        self._reading = Lock()

    def uploaded(self, name: Name, size: int) -> None:
        """Note the size that a new snapshot should have in a listing."""
        self._sizes[name] = size

    def forget_removed(self, catalog: Catalog, newest: Name) -> None:
        """Forget the snapshots before `newest` that a listing of the whole archive lacks."""
        listed = {each.name for timeline in catalog.timelines for each in timeline.snapshots}
        gone = {name for name in self._sizes.copy() if name.until < newest.until} - listed
        with self._reading:
            self._findings = {e: found for e, found in self._findings.items() if e.name not in gone}
            for name in gone:
                self._sizes.pop(name, None)

    def check(self, snapshot: Archived) -> Finding:
        """Read a snapshot back, unless it has failed before, or has passed in an object store.

        Raises StoreError.
        """
        with self._reading:
            finding = self._findings.get(snapshot)
            if finding is None or (finding == _PASSED and not self._archive.is_remote):
                self._sizes.setdefault(snapshot.name, snapshot.size)
                whole = snapshot.size <= self._whole_bytes or self._is_suspect(snapshot)
                finding = self._findings[snapshot] = self._archive.check(snapshot.name, whole=whole)
            return finding

    def objection(
        self, snapshot: Archived, later: Iterable[Archived], catalog: Catalog, own: Timeline
    ) -> str:
        """Return why the backups before a snapshot must stay; empty if they may go.

        They may go if the snapshot is not known to be damaged, and it or one of the `later` ones
        has passed. `own` is this store's timeline. Raises StoreError.
        """
        try:
            finding = self._verdict(snapshot, later)
            # A replaced store may have had another key, and it will write no snapshot with ours.
            if finding.lacks_key and snapshot.name.timeline != own:
                # An altered snapshot also fits no key, but the timeline's first one then does.
                timeline = catalog.timeline(snapshot.name.timeline)
                if timeline and self.check(timeline.snapshots[0]).lacks_key:
                    return ""
        # No snapshot can ever pass for a member that may not read, and its archive must not grow.
        except DeniedError:
            return ""
        return finding.problem

    def _verdict(self, snapshot: Archived, later: Iterable[Archived]) -> Finding:
        if snapshot in self._findings or self._is_suspect(snapshot) or not self._archive.is_remote:
            finding = self.check(snapshot)
            if not finding.lacks_key:
                return finding
        candidates = [snapshot, *later]
        if any(self._findings.get(each) == _PASSED for each in candidates):
            return _PASSED
        # Try the newest one first, which the periodic check would read anyway.
        if self.check(candidates[-1]) == _PASSED:
            return _PASSED
        return self.check(snapshot)

    def _is_suspect(self, snapshot: Archived) -> bool:
        """Return whether a snapshot is listed as empty, or with another size than it had."""
        return not snapshot.size or snapshot.size != self._sizes.get(snapshot.name, snapshot.size)
