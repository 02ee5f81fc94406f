"""Keeps the leader's warnings about other timelines up to date, with few whole listings.

A busy week fills 76 pages of a listing. So the listing made at the start also serves the first
check, and a pruning that follows at once. Later checks list only the ends of timelines, until one
of them has changed.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.archiver.archive_writer import ArchiveWriter
from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.archiver.pruner import is_postponement
from pykvd.cluster.archiver.relations import report, respond_to_links
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import Name

if TYPE_CHECKING:
    from pykvd.store.archive.timeline import Archived


# A listing of the whole archive, and the monotonic time at which it was complete.
class _Listing(NamedTuple):
    catalog: Catalog
    ended_at: float


class Reviewer:
    """Lists the whole archive when needed, to warn of timelines with data that this store lacks.

    One reviewer serves one leader. Its coroutines raise StoreError.
    """

    def __init__(self, parts: Parts, place: str, check_s: float) -> None:
        self._parts = parts
        self._place = place
        self._check_s = check_s
        self.start_over()

    def start_over(self, whole: Catalog | None = None) -> None:
        """Forget earlier reviews; `whole` is a fresh listing of the whole archive, if any."""
        self._of_start = _Listing(whole, self._parts.state.clock()) if whole else None
        #: The links (records of how timelines relate) that the last review of the archive found;
        #: None if a review is due.
        self._links: set[Link] | None = None
        #: The newest object of each other timeline that is watched for growth: one whose data this
        #: store lacks, or from which it was just restored with --if-missing.
        self._watched: deque[Name] = deque()
        #: The snapshots of this store, and of the stores that it was restored from.
        self.snapshots: list[Archived] = []

    async def check(self, writer: ArchiveWriter, end: Catalog) -> None:
        """List the whole archive again if other timelines have grown or their relations changed.

        `end` lists the end of the writer's timeline.
        """
        if self._links is not None:
            self._drop_old_listing()
            has_news = bool(_new_links(end, self._links))
            if self._watched and not has_news:
                # Of the other timelines that are watched for new objects, list only one per check,
                # in rotation, to bound the requests to the object store.
                self._watched.rotate()
                has_news = await self._has_changed(self._watched[0], self._links)
            if not has_news:
                return
            self._links = self._of_start = None
        await self._review(writer, self._of_start)

    async def before_pruning(self, writer: ArchiveWriter) -> tuple[Catalog | None, float]:
        """Check the archive for other writers; return a listing to prune, if any, and its age."""
        self._drop_old_listing()
        listing = self._of_start
        catalog = await self._review(writer, listing)
        # Discard the archive listing that was made when this leader started: it includes objects
        # that are about to be deleted.
        self._of_start = None
        return catalog, self._parts.state.clock() - listing.ended_at if listing else 0.0

    def _drop_old_listing(self) -> None:
        if self._of_start and self._parts.state.clock() - self._of_start.ended_at > self._check_s:
            self._of_start = None

    async def _review(self, writer: ArchiveWriter, listing: _Listing | None) -> Catalog | None:
        """Warn of archived timelines with lost data, and record that this store still runs.

        Returns the catalog, or None unless this store is the only writer of its timeline.
        """
        parts = self._parts
        catalog = None
        if listing:
            catalog = await self._update(listing.catalog, writer)
        if catalog is None:
            self._of_start = None
            catalog = await parts.run(parts.archive.catalog)
        own = catalog.timeline(writer.timeline)
        is_alone = await writer.sole.confirm(own)
        if not is_alone:
            return None
        report(parts, catalog, writer.timeline, self._place)
        await respond_to_links(parts, catalog, writer.timeline)
        self._links = catalog.links
        self._watched = deque()
        if own:
            self._watched.extend(each.newest for each in catalog.succession.lost(own))
            if listing and writer.absorbed and (old := catalog.timeline(writer.absorbed)):
                # Watch the archived timeline from which --if-missing restored this store. If the
                # old store goes on writing, its timeline outgrows the link and it writes no
                # response to that link. Then only the new objects in its timeline show that it
                # still runs.
                self._watched.append(old.newest)
            self.snapshots = [e for each in catalog.lineage(own) for e in each.snapshots]
        return catalog

    async def _update(self, old: Catalog, writer: ArchiveWriter) -> Catalog | None:
        """Add our new objects to an old archive listing; None if another store has written too."""
        parts = self._parts
        catalog: Catalog = await parts.run(partial(parts.archive.relist, old, writer.timeline))
        own = catalog.timeline(writer.timeline)
        if not own or any(each.later != own.id.number for each in _new_links(catalog, old.links)):
            return None
        # Check whether the parent timeline has grown: in a deployment, the old container may
        # archive its last writes after the new container's start.
        parent = next((each for each in old.timelines if each.id.number == own.parent), None)
        if parent is None:
            return catalog
        has_gone_on = await self._has_changed(parent.newest, catalog.links)
        return None if has_gone_on else catalog

    async def _has_changed(self, newest: Name, links: set[Link]) -> bool:
        """Return whether an archived timeline has objects after `newest`, or new `Link`s."""
        end: Catalog = await self._parts.run(partial(self._parts.archive.catalog, newest))
        timeline = end.timeline(newest.timeline)
        return not timeline or timeline.newest.order != newest.order or bool(_new_links(end, links))


def _new_links(catalog: Catalog, known: set[Link]) -> list[Link]:
    return [each for each in catalog.links - known if not is_postponement(each)]
