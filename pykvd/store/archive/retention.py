"""Decides which objects of an archive to remove.

A snapshot goes only if two independent signs agree that its time is over: the clock, and the
snapshots after it in the order of the log. Each of those counts for at most the usual interval, or
for one hour, day or week. So no jump of a clock makes more due than one snapshot could.

An object also goes only if the snapshot that makes it needless is *sound*, which the caller checks.
Otherwise the last sound snapshot before that one stays, with all that follows it.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from itertools import accumulate, pairwise, takewhile, zip_longest
from statistics import median_low

from pykvd.config.backup import Keep
from pykvd.store.archive.names import Name
from pykvd.store.archive.succession import Succession
from pykvd.store.archive.timeline import Archived, RestorableTimeline

_NS = 10**9
_HOUR_NS = 3600 * _NS
_DAY_NS = 24 * _HOUR_NS
#: Weeks begin on Monday; the epoch was a Thursday.
_MONDAY_NS = 3 * _DAY_NS
#: If the interval between snapshots is not given, it is taken as the median of this many recent
#: intervals.
_INTERVALS = 8

IsSound = Callable[[Archived, Iterable[Archived]], bool]
"""Tells whether restores can rely on a snapshot.

It also gets the later snapshots, oldest first, from which the same newest state can be restored.
"""


def assume_sound(_snapshot: Archived, _later: Iterable[Archived]) -> bool:
    """Trust every snapshot, to find out what is due before anything is read."""
    return True


def to_remove_by_store(
    succession: Succession,
    timeline: RestorableTimeline,
    keep: Keep,
    now_ns: int,
    *,
    response_ns: int,
    every_ns: int,
    waited_ns: int,
    is_sound: IsSound = assume_sound,
) -> list[Archived]:
    """Return the expired backups to remove, except those that a copy of the store may need.

    A retired store gets the kept time, and at least `response_ns`, to show that it still runs.
    """
    shared = succession.shared_until(timeline)
    retired_until = now_ns - max(keep.seconds * _NS, response_ns)
    timelines = succession.prunable(timeline, retired_until)
    absorbed = succession.absorbed()
    old = to_remove(
        timelines,
        keep,
        now_ns,
        every_ns=every_ns,
        waited_ns=waited_ns,
        absorbed=absorbed,
        is_sound=is_sound,
    )
    # A copy of this store may still be running, and needs the backups from before it was copied. So
    # remove only this timeline's later objects, and none of the older timelines.
    if shared:
        return [e for e in old if e.name.timeline == timeline.id and e.name.order > shared]
    spared = {each.id for each in succession.spared(timeline, retired_until)}
    return [each for each in old if each.name.timeline not in spared]


def to_remove(
    lineage: Sequence[RestorableTimeline],
    keep: Keep,
    now_ns: int,
    *,
    every_ns: int = 0,
    waited_ns: int = 0,
    absorbed: Container[RestorableTimeline] = (),
    is_sound: IsSound = assume_sound,
) -> list[Archived]:
    """Return the backup objects that the retention policy `keep` lets expire, oldest first.

    Everything needed to restore any moment of the kept time stays, and the last state of each
    identity that is not `absorbed`. `every_ns` is the interval of snapshots; `waited_ns` is the
    time since the last one, by a monotonic clock.
    """
    archived = {each.name: each for timeline in lineage for each in timeline.snapshots}
    snapshots = [*archived]
    intervals = [max(0, later.until - each.until) for each, later in pairwise(snapshots)]
    usual = every_ns or median_low(intervals[-_INTERVALS:] or [0])
    ages = _ages(snapshots, now_ns, usual, waited_ns)
    # Restoring the start of the retention period needs the last sound snapshot before it.
    expired = (archived[name] for name, age in ages if age >= keep.seconds * _NS)
    base = next((e.name for e in expired if is_sound(e, _later(e, lineage, absorbed))), None)
    if base is None:
        return []
    kept: set[Name] = set()
    for length, count in (
        (_HOUR_NS, keep.hourly),
        (_DAY_NS, keep.daily),
        (7 * _DAY_NS, keep.weekly),
    ):
        kept.update(_last_of_periods(snapshots, base, now_ns, usual, length, count))
    found: list[Archived] = []
    for timeline in lineage:
        if timeline.id == base.timeline:
            return found + _before(timeline, base, kept)
        if _keeps_last_state(timeline, absorbed):
            found += _before_last_state(timeline, kept, is_sound)
        else:
            found += _before(timeline, None, kept)
    return found


def _keeps_last_state(
    timeline: RestorableTimeline, absorbed: Container[RestorableTimeline]
) -> bool:
    """Return whether a timeline's last state stays, because its successor may lack it."""
    return timeline.id.format > 1 and bool(timeline.snapshots) and timeline not in absorbed


def _later(
    snapshot: Archived,
    lineage: Sequence[RestorableTimeline],
    absorbed: Container[RestorableTimeline] = (),
) -> Iterator[Archived]:
    """Yield the later snapshots of a snapshot's timeline, and of the one that has all its data."""
    own = next(each for each in lineage if each.id == snapshot.name.timeline)
    yield from own.snapshots[own.snapshots.index(snapshot) + 1 :]
    if own is not lineage[-1] and not _keeps_last_state(own, absorbed):
        yield from lineage[-1].snapshots


def _before_last_state(
    timeline: RestorableTimeline, kept: set[Name], is_sound: IsSound
) -> list[Archived]:
    """Return a timeline's objects before its last sound snapshot, except `kept`."""
    # Check no snapshot of a timeline that is already down to its last state.
    if _before(timeline, timeline.snapshots[-1].name, kept):
        for each in reversed(timeline.snapshots):
            if is_sound(each, _later(each, [timeline])):
                return _before(timeline, each.name, kept)
    return []


def _before(timeline: RestorableTimeline, base: Name | None, kept: set[Name]) -> list[Archived]:
    """Return a timeline's objects before the snapshot `base` (all if None), except `kept`."""
    old = takewhile(lambda each: each.name != base, timeline.objects)
    return [each for each in old if each.name not in kept]


def _ages(
    snapshots: Sequence[Name], now_ns: int, usual: int, waited_ns: int
) -> Iterator[tuple[Name, int]]:
    """Yield each snapshot with a lower bound on its age, newest first."""
    timestamps = [each.until for each in snapshots]
    highest = [*accumulate(timestamps, max)]
    age = waited_ns
    doubted = False
    lowest = now_ns
    for position in reversed(range(len(snapshots))):
        name = snapshots[position]
        before = max(position - 1, 0)
        yield name, min(age, now_ns - name.until)
        interval = name.until - timestamps[before]
        in_order = timestamps[before] == highest[before] and name.until <= lowest
        lowest = min(lowest, name.until)
        is_planned = usual // 2 <= interval <= 2 * usual
        is_dated = name.since and snapshots[before].since
        if interval <= 0 or not (is_dated or is_planned):
            # The clock may have been changed between these two snapshots, so do not add the time
            # between them to the age of the older snapshots.
            continue
        if interval <= 2 * usual or (doubted and in_order):
            age += min(interval, usual)
        else:
            # Do not add the first unusually long interval to the older snapshots' age: it may be a
            # jump of the clock, which must not expire them. Several long intervals mean a cluster
            # that is often down, and do count.
            doubted = True


def _last_of_periods(
    snapshots: Sequence[Name], base: Name, now_ns: int, usual: int, length: int, count: int
) -> Iterator[Name]:
    """Yield the last snapshot of each of the latest `count` hours, days or weeks, newest first.

    A period has passed if the next snapshot is of the next period. Before `base` only the last
    snapshots of periods are left, so the next one may be further away there.
    """
    if not count:
        return
    offset = _MONDAY_NS if length > _DAY_NS else 0
    today = (now_ns + offset) // length
    passed: set[int] = set()
    longest = 2 * usual
    newest = today
    for name, later in reversed([*zip_longest(snapshots, snapshots[1:])]):
        period = (name.until + offset) // length
        # For retention, give a snapshot that is dated in the future the age of the next newer
        # snapshot with a plausible date.
        newest = period if period <= today else newest
        if later is None or period != (later.until + offset) // length:
            if later and 0 < later.until - name.until <= longest:
                passed.add(period)
            if len(passed) < count or newest > today - count:
                yield name
        if name == base:
            longest = 2 * max(usual, length)
