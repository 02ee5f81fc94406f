"""Finds the end of this cluster's timeline in the archive, on the leader and on the others.

A follower that never finds it uses a different object store, and would split the archive as leader.
"""

from pykvd.cluster.archiver.archive_formats import timeline_of
from pykvd.cluster.archiver.archive_state import Trouble
from pykvd.cluster.archiver.own_timeline import own_timelines
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import COPIES
from pykvd.store.archive.names import Name

UNSHARED = "this member does not see the leader's backups: do all members share --backup-to?"
#: The peer call for the last revision that a member has uploaded, in decimal; 0 for none.
ARCHIVED = "archived-revision"
#: Checks within which a listing must show that revision.
LOOKS = 3

_log = get_logger("backup")


class TipFinder:
    """Lists as little as it can: from `base`, the newest snapshot that the caller knows."""

    def __init__(self, parts: Parts, interval_s: float) -> None:
        self._source, self._archive, _, self._state, self._run, _ = parts
        self._interval_s = interval_s
        self._unseen = Trouble(self._state)
        #: The leader's archived revision at the last checks, the oldest first.
        self._revisions: list[int] = []

    def start_over(self) -> None:
        """Forget earlier checks."""
        self._revisions.clear()

    async def own_catalog(self, base: Name | None) -> tuple[Catalog, bool]:
        """List the end of this cluster's timeline if it is intact, else the whole object store.

        Also returns whether the listing is whole.
        """
        own = timeline_of(self._source.local)
        if base and own.identity and base.timeline.identity == own.identity:
            end = await self._list(base)
            # Where there are copies, `base` may be of another store's timeline.
            has_copies = any(each.kind in COPIES for each in end.links)
            if end.timelines and end.timelines[-1].runs and not has_copies:
                return end, False
        return await self._list(None), True

    async def look(self, base: Name | None) -> Name | None:
        """Warn if the leader's backups are not there; returns the new base. Raises StoreError."""
        local = self._source.local
        revision = await self._archived_revision()
        self._revisions = [*self._revisions, revision][-LOOKS:] if revision else []
        # With a long lag, or without logs, any object of this cluster will do.
        is_due = self._revisions and self._state.allowed_age < self._interval_s
        wanted = self._revisions[0] if is_due else 0
        for since in (base, None) if base else (None,):
            catalog = await self._list(since)
            for timeline in own_timelines(catalog, local):
                if timeline.snapshots and timeline.newest.last >= wanted:
                    self._unseen.end()
                    return timeline.snapshots[-1].name
        if len(self._revisions) == LOOKS and self._unseen.begin(UNSHARED):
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
            # Releases up to 0.5, and a leader without --backup-to, do not know the call.
            return source.applier.store.revision if error.code == Code.UNIMPLEMENTED else 0

    async def _list(self, since: Name | None) -> Catalog:
        def work() -> Catalog:
            catalog = self._archive.catalog(since)
            for timeline in catalog.timelines:
                _ = timeline.runs  # computed here, because a week of logs would block the loop
            return catalog

        catalog: Catalog = await self._run(work)
        return catalog
