"""Finds the end of this cluster's timeline in the archive, on the leader and on followers.

A follower that never finds the timeline uses a different object store, and would split the archive
as leader.
"""

from pykvd.cluster.archiver.archive_state import Trouble
from pykvd.cluster.archiver.own_timeline import own_timelines, timeline_of
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import COPIES
from pykvd.store.archive.names import Name

UNSHARED = "this member does not see the leader's backups: do all members share --backup-to?"
#: The peer call for the last revision that a member has uploaded, in decimal; 0 for none.
ARCHIVED = "archived-revision"
#: A follower warns if the leader's last uploaded revision is still missing from its listing after
#: this many checks.
UNSEEN_CHECKS = 3

_log = get_logger("backup")


class TipFinder:
    """Finds the end of this cluster's timeline while listing as few objects as possible.

    A listing begins at `base`, the newest snapshot that the caller knows.
    """

    def __init__(self, parts: Parts, interval_s: float) -> None:
        self._source, self._archive, _, self._state, self._run, _ = parts
        self._interval_s = interval_s
        self._unseen = Trouble(self._state)
        #: The leader's archived revision at the last checks, the oldest first.
        self._revisions: list[int] = []

    def start_over(self) -> None:
        """Forget the archived revisions that the leader reported at earlier checks."""
        self._revisions.clear()

    async def own_catalog(self, base: Name | None) -> tuple[Catalog, bool]:
        """List the archive from the snapshot `base` on, or all of it if that is not enough.

        Also returns whether the listing is whole.
        """
        own = timeline_of(self._source.local)
        if base and base.timeline.identity == own.identity:
            end = await self._list(base)
            # If the archive records that this store was cloned, the snapshot `base` may have been
            # written by the clone. So list the whole archive, not only the objects after `base`.
            has_copies = any(each.kind in COPIES for each in end.links)
            if end.timelines and end.timelines[-1].runs and not has_copies:
                return end, False
        return await self._list(None), True

    async def check_visible(self, base: Name | None) -> Name | None:
        """On a follower: warn if the leader's backups are not visible from this member.

        Returns the newest snapshot, as the next `base`. Raises StoreError.
        """
        local = self._source.local
        revision = await self._archived_revision()
        self._revisions = [*self._revisions, revision][-UNSEEN_CHECKS:] if revision else []
        # A follower normally expects to see the leader's last uploaded revision in the archive.
        # With a long --backup-lag, or with snapshots only, recent revisions need not be archived
        # yet, so any snapshot of this cluster is enough.
        is_due = self._revisions and self._state.allowed_age < self._interval_s
        wanted = self._revisions[0] if is_due else 0
        for since in (base, None) if base else (None,):
            catalog = await self._list(since)
            for timeline in own_timelines(catalog, local):
                if timeline.snapshots and timeline.newest.last >= wanted:
                    self._unseen.end()
                    return timeline.snapshots[-1].name
        if len(self._revisions) == UNSEEN_CHECKS and self._unseen.begin(UNSHARED):
            _log.warn(UNSHARED)
        return base

    async def _archived_revision(self) -> int:
        """Ask the leader for the last revision that it has uploaded; 0 if that is unknown."""
        source = self._source
        if not source.local.leader:
            return 0
        try:
            return int(await source.peers.ask_leader(ARCHIVED, b""))
        except RpcError as error:
            # A leader without --backup-to does not report its archived revision. Use this
            # member's own revision then.
            return source.applier.store.revision if error.code == Code.UNIMPLEMENTED else 0

    async def _list(self, since: Name | None) -> Catalog:
        def work() -> Catalog:
            catalog = self._archive.catalog(since)
            for timeline in catalog.timelines:
                # Group the objects into gapless sequences (`runs`, which is cached) in this worker
                # thread: for a week of log objects, that would block the event loop.
                _ = timeline.runs
            return catalog

        catalog: Catalog = await self._run(work)
        return catalog
