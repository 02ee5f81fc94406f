"""Decides which history has replaced which.

A history of format 2 names its parent. Its snapshots also repeat the WRITER of the object with
which the parent ended then, so that it shows without a clock whether the parent has gone on: then
they are two clusters. Where that proof is missing, labels can only speak against a link, and a
restore asks which history is meant.
"""

from pykvd.store.archive import format_1
from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.timestamps import trusted

#: Histories without a proven link may overlap by this much: members' clocks differ, and a leader
#: that was replaced may archive for a moment longer.
OVERLAP_NS = 300 * 10**9


def replaces(later: RestorableHistory, history: RestorableHistory, now_ns: int) -> bool:
    """Whether `later` replaced `history`, and `history` has not been written to since."""
    if later is history:
        return False
    if later.id.format > 1 and later.parent == history.id.number:
        repeated = {each.name.writer for each in later.snapshots}
        if history.newest.writer in repeated or format_1.is_upgrade(later, history):
            return True
        went_on = any(each.name.writer in repeated for each in history.objects)
        return not (went_on or _overlap(later, history, 0, now_ns))
    return format_1.follows(later, history) and not _overlap(later, history, OVERLAP_NS, now_ns)


def _overlap(
    later: RestorableHistory, history: RestorableHistory, allowed: int, now_ns: int
) -> bool:
    """Whether trusted labels say that `history` was written after `later` began."""
    if history.newest.until <= later.oldest.until + allowed:
        return False
    ends, begins = ([*filter(None, trusted([e], now_ns).values())] for e in (history, later))
    return bool(ends and begins) and ends[-1] > begins[0] + allowed
