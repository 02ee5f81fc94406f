"""The rule for restoring by time; docs/adr/0019-dating-archives.md defines its words.

An example, in seconds. The time is 1000, and the clock of the second leader was far ahead:

    object    term  time   trusted  the period up to it
    snapshot  1     100    yes      dated: the instant 100
    log       1     200    yes      dated: 100 to 200
    log       2     9000   no       not dated: its end is in the future
    log       3     400    yes      not dated: its start is not trusted
    log       3     500    yes      dated: 400 to 500

So 150 and 450 restore, and 300 does not. Had the first leader written 9000, its clock might have
shown any time from 200 to 9000: then 450 would be disputed, and not restore either.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from math import inf
from typing import NamedTuple

from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.timeline import Lineage, Run
from pykvd.store.mvcc.revision_times import RESOLUTION_NS, TOLERANCE_NS

#: Successive timestamps that differ by at most this much count as coming from one clock, even in
#: different Raft terms.
NEAR_NS = 60 * RESOLUTION_NS


class Period(NamedTuple):
    """The time span between an archived object and its predecessor, `before`.

    The first object of a run is its own `before`.
    """

    before: Name
    since: int
    until: int
    dated: bool


def periods_of(lineage: Lineage, now_ns: int) -> dict[Name, Period]:
    """Return each archived object's time span since its predecessor, and if that is trusted.

    A period is dated if the timestamps at both ends are trusted, no writer has flagged a wrong
    clock in it, and no wrong clock may have shown one of its times.
    """
    stamps = timestamps_of(lineage)
    times = trusted(lineage, now_ns)
    disputed = list(_disputed(times, stamps))
    periods = {}
    for timeline in lineage:
        previous = {b.name: a.name for run in timeline.runs for a, b in pairwise(run)}
        starts = {run[0].name: _start_of(run, times) for run in timeline.runs}
        # The lowest start position among this and the later archived logs whose names flag a wrong
        # clock. An object that reaches past this position cannot be restored by time.
        flagged_from = inf
        for name, _ in reversed(timeline.objects):
            if name.kind is ObjectKind.LOG and not 0 < name.since <= name.until + TOLERANCE_NS:
                flagged_from = min(flagged_from, name.span[0])
            before = previous.get(name, name)
            since = starts.get(name) or times[before] or stamps[before]
            until = times[name] or stamps[name]
            is_trusted = None not in (times[before], times[name])
            is_flagged = flagged_from < name.span[1] or flagged_from <= before.span[1]
            if any(e.kind is ObjectKind.SNAPSHOT and not e.since for e in (before, name)):
                is_flagged = True
            is_disputed = any(low <= until and since <= high for low, high in disputed)
            dated = is_trusted and not is_flagged and not is_disputed
            periods[name] = Period(before, since, until, dated)
    return periods


def timestamps_of(lineage: Lineage) -> dict[Name, int]:
    """Return each archived object's timestamp, corrected if it lies before its predecessor's.

    A timestamp is raised only if correct clocks explain it as a lower bound.
    """
    stamps = {}
    for timeline in lineage:
        stamps[timeline.oldest] = timeline.oldest.until
        for (before, _), (name, _) in pairwise(timeline.objects):
            is_bound = _is_lower_bound(name, before, stamps[before])
            stamps[name] = stamps[before] if is_bound else name.until
    return stamps


def _is_lower_bound(name: Name, before: Name, stamp_before: int) -> bool:
    """Return whether correct clocks explain that an object is dated before its predecessor.

    A member without a majority cannot tell how long its state has lasted, so it dates an object
    with the time of the last change. When all members stop, another member may have archived the
    same keys with a majority, and so with a later timestamp, but without the last entries of the
    log.
    """
    if name.last != before.last or not 0 < name.since <= name.until < stamp_before:
        return False
    if name.kind is ObjectKind.SNAPSHOT:
        # Accept a snapshot that is dated before the previous object only by up to the clock
        # tolerance. Had its last change been older than that, a member with a correct clock would
        # have left the snapshot undated.
        return stamp_before - name.until <= TOLERANCE_NS
    has_no_change = name.since == name.until
    is_concurrent = name.start < before.end
    return has_no_change or is_concurrent


def _start_of(run: Run, times: dict[Name, int | None]) -> int | None:
    """Return the earliest time that the backups in `run` can restore; None if it is untrusted.

    That is the run's first timestamp, or that of a snapshot which was raised to it by up to a
    second.
    """
    first = times[run[0].name]
    if first is None:
        return None
    tied = (name for name, _ in run if name.kind is ObjectKind.SNAPSHOT and times[name] == first)
    stamps = (each.until for each in tied if each.since and first - each.until <= RESOLUTION_NS)
    return min(stamps, default=first)


def _disputed(times: dict[Name, int | None], stamps: dict[Name, int]) -> Iterator[tuple[int, int]]:
    """Yield the time ranges that a wrong clock has made ambiguous in an archive.

    They are the times that the clocks behind untrusted or raised timestamps may have shown.
    """
    for is_untrusted, group in groupby(times, lambda name: times[name] is None):
        if is_untrusted:
            untrusted = [stamps[each] for each in group]
            yield min(untrusted), max(untrusted)
    for before, name in pairwise(times):
        if (raised := times[name] or 0) - stamps[name] > RESOLUTION_NS:
            yield stamps[name], raised
        apart = stamps[name] - stamps[before]
        # A leader flags a jump of its clock in the object's name. So two successive unflagged
        # objects count as dated by one steady clock if they are from one Raft term, or close in
        # time.
        is_one_clock = name.since and (0 < before.term == name.term or apart <= NEAR_NS)
        if is_one_clock and apart > 0 and (times[before] is None) != (times[name] is None):
            yield stamps[before] + 1, stamps[name] - 1


def trusted(lineage: Lineage, now_ns: int) -> dict[Name, int | None]:
    """Return each object's timestamp, in order, or None where it cannot be trusted.

    Trusted are the most timestamps that ascend.
    """
    stamps = timestamps_of(lineage)
    names = list(stamps)
    times: list[int] = []
    for name, stamp in stamps.items():
        # Members' clocks differ, so a timestamp slightly before the previous one is raised to it.
        slight = TOLERANCE_NS if name.since else RESOLUTION_NS
        times.append(times[-1] if times and 0 < times[-1] - stamp <= slight else stamp)
    past = [at for at, time_ns in enumerate(times) if time_ns <= now_ns + TOLERANCE_NS]
    kept = _longest_ascent(times, past)
    found: dict[Name, int | None] = dict.fromkeys(names)
    if kept:
        # The first or last timestamps may contradict the longest ascending sequence. At the ends
        # nothing shows which side is wrong, so also distrust the timestamps that they contradict.
        low = max((times[at] for at in past if at < kept[0]), default=-1)
        high = min((times[at] for at in past if at > kept[-1]), default=times[kept[-1]] + 1)
        for at in kept:
            found[names[at]] = times[at] if low < times[at] < high else None
    ascending = [each for each in found.values() if each is not None]
    assert all(a <= b for a, b in pairwise([*ascending, now_ns + TOLERANCE_NS]))
    return found


def _longest_ascent(times: Sequence[int], positions: Sequence[int]) -> list[int]:
    """Return the longest sequence of positions whose times do not descend (patience sorting)."""
    ends: list[int] = []
    before: dict[int, int] = {}
    for position in positions:
        length = bisect_right(ends, times[position], key=times.__getitem__)
        before[position] = ends[length - 1] if length else -1
        ends[length : length + 1] = [position]
    found = ends[-1:]
    while found and before[found[-1]] >= 0:
        found.append(before[found[-1]])
    return found[::-1]
