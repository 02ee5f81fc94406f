"""Decides which history has replaced which.

A history of format 2 names its parent. Its snapshots also repeat the WRITER of the object with
which the parent ended then, so that it shows without a clock whether the parent has gone on: then
they are two clusters. Where that proof is missing, labels can only speak against a link, and a
restore asks which history is meant.
"""

from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.labels import Labels
from pykvd.store.archive.names import ObjectKind

#: A restored cluster starts at the restored revision plus a multiple of this.
BUMP_REVISION = 1_000_000_000
#: Histories of format 1 that follow each other may overlap by this much: members' clocks differ,
#: and a leader that was replaced may archive for a moment longer.
OVERLAP_NS = 300 * 10**9


def replaces(later: RestorableHistory, history: RestorableHistory, now_ns: int) -> bool:
    """Whether `later` replaced `history`, and `history` has not been written to since."""
    if later is history:
        return False
    if later.id.format > 1 and later.parent == history.id.number:
        repeated = {each.name.writer for each in later.snapshots}
        if history.newest.writer in repeated:
            return True
        if history.id.format == 1 and (_continues(later, history) or _ends_late(later, history)):
            return True
        went_on = any(each.name.writer in repeated for each in history.objects)
        return not (went_on or _overlap(later, history, 0, now_ns))
    # Format 1 has no identity: the later one must have continued or raised the revisions.
    if history.id.format > 1 or _place(later) <= _place(history):
        return False
    if (later.id.format == 1 or not later.snapshots) and later.newest.last <= history.newest.last:
        return False  # only its label would say that it is the later one
    raised = later.oldest.last - history.newest.last >= BUMP_REVISION // 2
    follows = _continues(later, history) or (raised and later.id.format == 1)
    return follows and not _overlap(later, history, OVERLAP_NS, now_ns)


def _continues(later: RestorableHistory, history: RestorableHistory) -> bool:
    is_same = later.id.cluster_id == history.id.cluster_id
    return is_same and later.oldest.last >= history.newest.last


def _ends_late(later: RestorableHistory, history: RestorableHistory) -> bool:
    """Whether only a log that a deposed leader had begun leads beyond the start of `later`."""
    is_same = later.id.cluster_id == history.id.cluster_id
    beyond = [name for name, _ in history.objects if name.last > later.oldest.last]
    return is_same and [each.kind for each in beyond] == [ObjectKind.LOG]


def _place(history: RestorableHistory) -> tuple[int, ...]:
    """An order in which a history comes after those that it continues."""
    return history.id.format, history.oldest.last, *history.newest.order, history.id.number


def _overlap(
    later: RestorableHistory, history: RestorableHistory, allowed: int, now_ns: int
) -> bool:
    """Whether labels that are not in doubt say that `history` was written after `later` began."""
    if history.newest.until <= later.oldest.until + allowed:
        return False
    ends, begins = (
        [*filter(None, Labels([each], now_ns).times.values())] for each in (history, later)
    )
    return bool(ends and begins) and ends[-1] > begins[0] + allowed
