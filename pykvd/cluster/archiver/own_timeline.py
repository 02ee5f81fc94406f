"""Finds this cluster's timeline among those of an archive."""

from pykvd.cluster.archiver.change_feed import ChangeFeed
from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.node.local_member import LocalMember
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.timeline import RestorableTimeline


def timeline_of(local: LocalMember) -> Timeline:
    """Return the id of the timeline that this member's cluster would begin."""
    return Timeline(local.cluster_id, int(local.identity[:8], 16), identity=local.identity)


def own_timelines(catalog: Catalog, local: LocalMember) -> list[RestorableTimeline]:
    """Return the archive's timelines that may be this cluster's, the newest first."""
    return timelines_like(catalog, timeline_of(local))


def timelines_like(catalog: Catalog, timeline_id: Timeline) -> list[RestorableTimeline]:
    """Return the archived timelines of the same cluster as `timeline_id`, the newest first."""
    own = timeline_id._replace(number=0)
    found = [each for each in catalog.timelines[::-1] if each.id._replace(number=0) == own]
    # Sort the timelines with the most ancestors first, so that a timeline comes before those that
    # it has replaced, whatever their timestamps say.
    return sorted(found, key=lambda each: -len(catalog.lineage(each))) if found[1:] else found


async def find_own(parts: Parts, timelines: list[RestorableTimeline]) -> RestorableTimeline | None:
    """Find the archived timeline whose newest state is a present or past state of this store.

    If compaction has removed the proof, the same identity is enough. Format 1 has no identity.
    """
    unproven = None
    # Try the archived timeline with the highest Raft index first. An older timeline that this store
    # has left would match too, since the store once had that timeline's last state.
    for timeline in sorted(timelines, key=lambda each: -each.newest.end):
        proof = await had_state(parts, timeline.newest)
        if proof:
            has_left = await _has_left(parts, timeline, timelines)
            return None if has_left else timeline
        if proof is None and timeline.id.identity:
            unproven = unproven or timeline
    return unproven


async def _has_left(
    parts: Parts, timeline: RestorableTimeline, others: list[RestorableTimeline]
) -> bool:
    """Return whether this store once had a later state than `timeline`, archived in another one."""
    for other in others:
        later = next((name for name, _ in other.objects if name.end > timeline.newest.end), None)
        if later is None:
            continue
        had_later = await had_state(parts, later)
        if had_later:
            return True
    return False


async def had_state(parts: Parts, name: Name) -> bool | None:
    """Return whether this store once had an archived object's last state; None if unknown."""
    if name.end > parts.journal.index or name.last > parts.journal.revision:
        # The archived object is ahead of this member. A later leader may have written it, so catch
        # up before concluding that the data directory is an older copy.
        await parts.source.reads.read_barrier()
    term = parts.source.raft.term_of(name.end)
    if name.end > parts.journal.index or (term and name.term and term != name.term):
        return False
    return await had_keys(parts, name)


async def had_keys(parts: Parts, name: Name) -> bool | None:
    """Return whether this store once had an archived object's last keys; None if unknown."""
    return await ChangeFeed(parts.source, 0).leads_on_from(name.last, name.crc)
