"""Removes the links of timelines that were absorbed and have no object left.

Say A keeps a weekly snapshot, B has absorbed A and is pruned, and C has absorbed B. Then a link
from A to C replaces that from A to B. `Succession` reads the archive alike before, during and after
that change, so it may stop anywhere.
"""

from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.timeline import RestorableTimeline


def remove_spent_links(archive: Archive, catalog: Catalog, own: RestorableTimeline) -> None:
    """Remove leftover link files of the timelines that `own` replaced and has fully pruned.

    `catalog` must list the whole archive. Raises StoreError.
    """
    # Remove nothing if a timeline's directory is unreadable: that timeline would wrongly seem to be
    # fully pruned.
    if catalog.unreadable:
        return
    succession = catalog.succession
    present = {each.id.number: each.id for each in catalog.timelines}
    prunable = {each.id.number for each in succession.prunable(own)}
    gone = {number for number, heirs in succession.heirs.items() if prunable.issuperset(heirs)}
    inherited = {
        e for link in catalog.links if link.later in gone for e in succession.inherited(link)
    }
    for link in sorted(inherited):
        for timeline in filter(None, map(present.get, (link.later, link.earlier))):
            if link.path_in(timeline) not in catalog.link_files:
                archive.write_link(link, timeline)
    # Remove the oldest link files first. They are only found by following the newer links, so an
    # interruption would otherwise leave them behind for ever.
    spent = sorted(
        (link.time_ns, path)
        for path, link in catalog.link_files.items()
        if link.later in gone or (link.earlier in gone and _directory(path) not in present)
    )
    if spent:
        archive.remove_link_files([path for _, path in spent])


def _directory(path: str) -> int:
    timeline = Timeline.parse(path.rpartition("/")[0])
    assert timeline
    return timeline.number
