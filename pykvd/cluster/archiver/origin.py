"""Works out the links that a leader records about its store when it begins to archive."""

from itertools import pairwise

from pykvd.cluster.archiver.archive_position import OPEN
from pykvd.cluster.archiver.losses import find_continuable, has_all_of, is_unchanged_since
from pykvd.cluster.archiver.own_timeline import find_own, own_timelines, timelines_like
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.logs import get_logger
from pykvd.store.apply.cluster_state import is_split_from
from pykvd.store.archive import DEPLOYED_KEY, PARENT_END_KEY, PARENT_KEY, REPLACED_KEY
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.succession import Timelines
from pykvd.store.archive.timeline import RestorableTimeline
from pykvd.store.membership import cluster_id
from pykvd.store.mvcc.tables import META_TABLE

_log = get_logger("backup")


class Origin:
    """Works out from which earlier archived timelines a store's data came, for the archive.

    Call one of `continues`, `splits` and `begins`; then read the attributes.
    """

    def __init__(self, parts: Parts, catalog: Catalog, timeline: Timeline) -> None:
        self._parts = parts
        self._source = parts.source
        self._catalog = catalog
        self._succession = catalog.succession
        self._timeline = timeline
        self._now_ns = self._source.local.machine.time_ns()
        self._bootstrap_id = cluster_id(self._source.applier.membership.members)
        #: The number of the timeline that this one follows, or 0.
        self.parent = 0
        #: The archive timeline from which --if-missing restored this store, if the store has all of
        #: that timeline's data.
        self.absorbed: Timeline | None = None
        #: The links (archived records of how two timelines relate) that are still to be written,
        #: each with the earlier timeline that it names.
        self.links: dict[Link, Timeline | None] = {}

    def _link(self, kind: LinkKind, *earlier: RestorableTimeline | None) -> None:
        for each in earlier:
            number, end = (each.id.number, each.newest.order) if each else (0, (0, 0))
            link = Link(kind, number, self._timeline.number, end, self._now_ns, self._bootstrap_id)
            self.links[link] = each.id if each else None

    def _link_members(self, known_ids: set[int]) -> None:
        """Record in the archive the cluster ID that these members would get on empty disks.

        Nothing is recorded if a link has that ID already.
        """
        if self._timeline.identity and not self.links and self._bootstrap_id not in known_ids:
            self._link(LinkKind.SAME_SERVER, None)

    def continues(self, timeline: RestorableTimeline) -> None:
        """Work out what to record about other timelines when a store resumes its own timeline.

        That timeline may be a retired one.
        """
        self.parent = timeline.parent
        others = (each for each in self._succession.current() if each is not timeline)
        if self._timeline.identity:
            self._link(
                LinkKind.BEHIND, *(e for e in others if timeline in self._succession.prunable(e))
            )
        self._link_members(self._succession.cluster_ids(timeline))

    def splits(self, shared: Timeline) -> None:
        """Note that the store leaves the archive timeline `shared`, as a clone writes there too."""
        self._link(LinkKind.SPLIT, self._catalog.timeline(shared))

    async def begins(self) -> None:
        """Work out which earlier timelines a store came from, when it begins a new timeline.

        A store begins a timeline if none leads to its state.
        """
        if not self._timeline.identity:
            return
        if ahead := own_timelines(self._catalog, self._source.local):
            for each in self._succession.successors(ahead):
                has_all = False
                if each in ahead:
                    has_all = await has_all_of(self._parts, each)
                self._link(LinkKind.SPLIT if has_all else LinkKind.BEHIND, each)
            return
        position = self._parts.positions.own
        if position.identity == self._timeline.identity and position.until != OPEN:
            _log.warn(
                "the archive lacks this store's earlier backups, and cannot show a rollback",
                advice="unless --backup-to is a new place, stop the server and mount the archive",
            )
        backend = self._source.applier.store.backend
        former = self._source.applier.cluster.former
        meta = dict(await backend.read(lambda environment: environment.table(META_TABLE)))
        of_format_1 = timelines_like(self._catalog, Timeline(self._timeline.cluster_id, 0, 1))
        forced, shared = self._of_former_identities(former)
        is_restored = PARENT_KEY in meta or REPLACED_KEY in meta
        if forced:
            await self._forced(forced)
        elif shared:
            self._link(LinkKind.SPLIT, *shared)
            return
        elif is_restored:
            await self._restored(meta)
        if not self.parent:
            upgraded = await find_own(self._parts, of_format_1)
            self.parent = upgraded.id.number if upgraded else 0
        if not (former or is_restored):
            self._link(LinkKind.LACKS_DATA, *self._with_same_ids())
        elif not self.parent:
            self._link(LinkKind.SAME_SERVER, *self._with_same_ids())
        self._link_members({self._timeline.cluster_id})

    def _of_former_identities(self, former: tuple[str, ...]) -> tuple[Timelines, Timelines]:
        """Return the timelines that this store wrote under its former cluster identities.

        The first has those left by --force-new-cluster, the second those before the last split.
        """
        forced: Timelines = []
        has_split = False
        for later, earlier in pairwise((self._timeline.identity, *former)):
            found = [e for e in self._catalog.timelines[::-1] if e.id.identity == earlier]
            if is_split_from(later, earlier):
                has_split = True
            if has_split and found:
                return forced, found
            forced += found
        return forced, []

    def _follows(self, kind: LinkKind, parent: RestorableTimeline | None) -> None:
        self.parent = parent.id.number if parent else 0
        self._link(kind, parent)

    async def _forced(self, former: list[RestorableTimeline]) -> None:
        """Link a store that was started with --force-new-cluster to its former timeline.

        The user has given up the other members, but may not know what they had archived.
        """
        own = await find_continuable(self._parts, former)
        parent = own or former[0]
        self._follows(LinkKind.FORCED, parent)
        has_all = True
        if own is None:
            has_all = await has_all_of(self._parts, parent)
        self._link(LinkKind.RETIRED if has_all else LinkKind.LACKS_DATA, parent)

    async def _restored(self, meta: dict[bytes, bytes]) -> None:
        timelines = self._catalog.timelines
        identity, _, crc = meta.get(REPLACED_KEY, b"").decode().partition(" ")
        replaced = [each for each in timelines if identity and each.id.identity == identity]
        # Copies of a store share its identity, so tell them apart by the checksum.
        if len(replaced) > 1:
            replaced = [each for each in replaced if each.newest.crc == int(crc)]
        self._link(LinkKind.RETIRED, *replaced)
        if PARENT_KEY in meta:
            source = (each for each in timelines if each.id.short == meta[PARENT_KEY].decode())
            parent = next(source, None)
            self._follows(LinkKind.RESTORED, parent)
            if parent and parent.id.identity and parent not in replaced:
                await self._compare_with_end(parent, meta)
        else:
            self._follows(LinkKind.FILE, replaced[-1] if replaced else None)
        # The restore replaced an old store. If that store lacked data of some archived timelines,
        # report those timelines as lost for the new store too, except the one from which it was
        # restored.
        for lost in (e for each in replaced for e in self._succession.lost(each)):
            self._link(
                LinkKind.RETIRED if lost.id.number == self.parent else LinkKind.LACKS_DATA, lost
            )
        self._link(LinkKind.LACKS_DATA, *(e for e in self._earlier_starts() if e not in replaced))

    async def _compare_with_end(self, parent: RestorableTimeline, meta: dict[bytes, bytes]) -> None:
        """Note that this store lacks data, if the timeline it was restored from has grown since.

        The old container may have archived more between the restore and this start.
        """
        restored = Name.parse(meta.get(PARENT_END_KEY, b"").decode())
        # PARENT_END_KEY names the last archived object that the restore used. Ignore it if it is of
        # another timeline: releases up to 0.10 do not update it, so it may be from an earlier
        # restore.
        if restored is None or restored.timeline != parent.id:
            return
        has_all = await is_unchanged_since(self._parts, parent, restored)
        if not has_all:
            self._link(LinkKind.LACKS_DATA, parent)
        if DEPLOYED_KEY in meta:
            self._link(LinkKind.SAME_SERVER, parent)
            self.absorbed = parent.id if has_all else None

    def _earlier_starts(self) -> list[RestorableTimeline]:
        """Return the timelines of other stores that began with the same restored data.

        Say a disk is restored, saved as an image, used for a week, and rolled back to the image.
        Both starts have the same parent and cluster ID, and the second lacks that week.
        """
        timelines = self._catalog.timelines
        succession = self._succession
        parents = [each for each in timelines if each.id.number == self.parent]
        same = (each for each in timelines if each.id.cluster_id == self._timeline.cluster_id)
        return succession.successors([e for e in same for p in parents if succession.follows(e, p)])

    def _with_same_ids(self) -> list[RestorableTimeline]:
        succession = self._succession
        ids = {self._timeline.cluster_id, self._bootstrap_id}
        same = succession.with_cluster_ids(ids)
        # Leave out timelines without a cluster identity: they may be this cluster's own, from
        # before its upgrade.
        return [each for each in succession.successors(same) if each.id.identity]
