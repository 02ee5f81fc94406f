"""The listing alone says what can be restored, and how."""

from itertools import pairwise
from random import Random

import pytest

from pykvd.backup.time_lookup import Locator
from pykvd.config.backup import Keep
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog, nearest
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.retention import to_remove
from pykvd.store.archive.timeline import RestorePlan
from pykvd.store.archive.timestamps import periods_of
from pykvd.store.mvcc.revision_times import RevisionTimes
from tests.unit.store.archive.cluster import MemoryStore
from tests.unit.store.archive.listings import (
    DAY,
    HOUR,
    ONE,
    TWO,
    A,
    B,
    S,
    catalog,
    hourly,
    log,
    snapshot,
)

ELSEWHERE = Timeline(9, 3, 1)


def plan_at(found: Catalog, seconds: int) -> RestorePlan:
    """The plan for a time. All changes of a log or a snapshot's past are made at its end."""
    archive = Archive(MemoryStore())
    for name, _ in (each for timeline in found.timelines for each in timeline.logs):
        changes = Changes([], [], [], steps=[name.end, name.until, name.first])
        archive.write(name, changes.encode(name.timeline.format))

    def timeline_of(name: Name) -> RevisionTimes:
        timeline = RevisionTimes()
        timeline.note(name.since - S, name.first - 1)
        timeline.note(name.until, name.first)
        return timeline

    return Locator(archive, found, found.choose(), seconds * S, timeline_of).locate()


def spans(found: Catalog) -> list[tuple[int, int, bool]]:
    return [(each.first, each.last, each.gap) for each in found.stretches()]


def test_consecutive_logs_join_snapshots_into_one_restorable_range() -> None:
    found = catalog(
        snapshot(10, 100), log(10, 20, 100, 110), log(20, 30, 110, 120), snapshot(25, 115)
    )
    (stretch,) = found.stretches()
    assert (stretch.first, stretch.last, stretch.snapshots, stretch.size) == (10, 30, 2, 40)
    assert (stretch.since, stretch.until) == (100 * S, 120 * S)


def test_restoring_to_a_revision_or_time_inside_a_missing_archive_log_is_refused() -> None:
    found = catalog(
        snapshot(10, 100), log(10, 20, 100, 110), log(30, 40, 120, 130), snapshot(50, 150)
    )
    assert spans(found) == [(10, 20, False), (20, 49, True), (50, 50, False)]
    with pytest.raises(ArchiveError, match="does not hold revision 35; it has"):
        found.plan(35)
    with pytest.raises(ArchiveError, match="does not hold 1970-01-01T00:02:05Z"):
        plan_at(found, 125)


def test_revisions_of_a_missing_log_are_restored_from_a_later_snapshots_key_history_only() -> None:
    late = snapshot(50, 150, first=15, since=105)
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), late)
    assert spans(found) == [(10, 20, False), (20, 50, True), (50, 50, False)]
    assert found.stretches()[1].keys_only
    assert found.plan(35) == RestorePlan(late, (), 35, keys_only=True)
    assert plan_at(found, 125) == RestorePlan(late, (), 15, keys_only=True)
    assert not found.plan(18).keys_only


def test_a_restore_plan_uses_the_nearest_snapshot_and_only_the_logs_it_needs() -> None:
    base, logs = snapshot(10, 100), [log(10, 20, 100, 110), log(20, 30, 110, 120)]
    found = catalog(snapshot(1, 50), base, *logs)
    assert found.plan(10) == RestorePlan(base, logs[:1], 10)
    assert found.plan(15) == RestorePlan(base, logs[:1], 15)
    assert found.plan(30) == RestorePlan(base, logs, 30)
    assert plan_at(found, 105) == RestorePlan(base, logs[:1], 20, loose=True)
    assert found.plan() == RestorePlan(base, logs)


def test_overlapping_logs_of_two_leaders_form_one_restorable_range() -> None:
    names = [log(10, 20, 100, 110, writer=1), log(15, 17, 105, 107, writer=2)]
    found = catalog(snapshot(10, 100), *names, log(17, 40, 107, 130, writer=2))
    assert spans(found) == [(10, 40, False)]
    assert found.plan(35).logs[-1].last == 40


def test_a_time_in_an_idle_period_between_archived_objects_is_restorable() -> None:
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), snapshot(20, 5000))
    assert plan_at(found, 3000).snapshot.last == 10
    with pytest.raises(ArchiveError):
        plan_at(found, 5001)


def test_a_restore_by_time_uses_the_timeline_that_was_active_then() -> None:
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), snapshot(1000, 500, timeline=TWO))
    assert plan_at(found, 105).snapshot.timeline == ONE
    assert found.plan().snapshot.timeline == TWO
    assert spans(found) == [(10, 20, False), (20, 999, True), (1000, 1000, False)]
    assert found.only("00000001").plan().snapshot.timeline == ONE
    with pytest.raises(ArchiveError, match="no timeline 'x'; it has: 00000001, 00000002"):
        found.only("x")


def test_a_restore_by_time_prefers_the_original_timeline_to_a_restored_copy() -> None:
    old = [snapshot(10, 100), log(10, 20, 100, 200)]
    restored = snapshot(12, 500, first=1, since=50, timeline=B)._replace(parent=ONE.number)
    found = catalog(*old, restored)
    assert plan_at(found, 150).snapshot.timeline == ONE
    assert plan_at(found, 500).snapshot.timeline == B
    # Where nothing else has a time, the later snapshot has its keys.
    assert plan_at(found, 60) == RestorePlan(restored, (), 1, keys_only=True)


def test_two_live_clusters_in_one_archive_must_be_chosen_by_timeline() -> None:
    found = catalog(
        snapshot(10, 100),
        log(10, 20, 100, 5000),
        snapshot(15, 1000, timeline=ELSEWHERE),
        log(15, 30, 1000, 5001, timeline=ELSEWHERE),
    )
    with pytest.raises(ArchiveError, match=r"--timeline 00000001 .* or 00000003 \(cluster 9, "):
        found.plan()
    assert found.plan(12, cluster_id=1).snapshot.timeline == ONE


def test_restores_span_the_old_and_new_timeline_after_an_archive_format_upgrade() -> None:
    left_by_pruning = log(5, 10, 90, 95)
    old = [left_by_pruning, snapshot(10, 100), log(10, 20, 100, 110)]
    found = catalog(*old, snapshot(20, 120, first=1, since=50, timeline=A))
    assert spans(found) == [(10, 20, False), (20, 20, True), (20, 20, False)]
    # Users may have changed between the two, although no key did.
    seam = found.stretches()[1]
    assert (seam.keys_only, seam.since, seam.until) == (True, 110 * S, 120 * S)
    assert (found.plan(15).snapshot.timeline, found.plan().snapshot.timeline) == (ONE, A)
    assert found.timelines[0].orphans() == []


def test_a_deposed_leaders_late_log_after_a_format_upgrade_is_not_seen_as_a_second_cluster() -> (
    None
):
    old = [snapshot(1, 100), log(1, 3, 100, 102, writer=3)]
    upgraded = snapshot(3, 102, timeline=A)._replace(parent=ONE.number)
    late = log(3, 5, 102, 103, writer=4)
    assert catalog(*old, upgraded, late).plan().snapshot == upgraded
    with pytest.raises(ArchiveError, match="several clusters"):
        catalog(*old, upgraded, late, log(5, 6, 103, 104, writer=5)).plan()


def test_planning_a_restore_from_an_empty_archive_is_refused() -> None:
    with pytest.raises(ArchiveError, match="holds no snapshot"):
        catalog().plan()


@pytest.mark.parametrize("old", [ONE, A], ids=["format 1", "format 2"])
def test_restoring_the_newest_state_is_refused_if_a_log_before_it_is_missing(old: Timeline) -> None:
    orphan = log(30, 40, 120, 130, timeline=old)
    found = catalog(snapshot(10, 100, timeline=old), log(10, 20, 100, 110, timeline=old), orphan)
    assert spans(found) == [(10, 20, False), (20, 40, True)]
    assert found.timelines[0].orphans() == [orphan]
    with pytest.raises(ArchiveError, match=r"revision 40, cannot be restored.* --revision 20"):
        found.plan()


@pytest.mark.parametrize(("old", "new"), [(ONE, TWO), (A, B)], ids=["format 1", "format 2"])
def test_restore_demands_a_timeline_choice_after_a_server_restarted_on_an_empty_disk(
    old: Timeline, new: Timeline
) -> None:
    found = catalog(snapshot(10, 100, timeline=old), snapshot(1, 9000, timeline=new))
    for revision in (None, 10):
        with pytest.raises(ArchiveError, match="several clusters: choose with --timeline"):
            found.plan(revision)
    assert found.lineage(found.timelines[-1]) == found.timelines[-1:]


def test_restore_prefers_a_restored_cluster_only_if_the_original_stopped_writing() -> None:
    old = snapshot(10, 100, timeline=A)
    restored = snapshot(99, 200, timeline=B)._replace(parent=A.number)
    assert catalog(old, restored).plan().snapshot == restored
    with pytest.raises(ArchiveError, match="several clusters"):
        catalog(old, restored, log(10, 11, 100, 201, timeline=A)).plan()


def test_a_restore_replays_archived_logs_in_raft_order_even_if_their_timestamps_jump() -> None:
    times = [100, 110, 30 * DAY, 30 * DAY + 1, 120, 130, 140, 150]
    logs = [log(at, at + 1, times[at - 1], times[at], timeline=A) for at in range(1, len(times))]
    found = catalog(snapshot(1, 100, timeline=A), *logs)
    assert found.plan().logs == logs
    dated = [(each.first, each.last, each.dated) for each in found.stretches()]
    assert dated == [(1, 2, True), (2, 5, False), (5, 8, True)]
    assert plan_at(found, 125).logs == logs[:5]
    with pytest.raises(ArchiveError, match=r"a clock was wrong around .* labels: revision 2 "):
        plan_at(found, 115)


def test_restoring_at_an_objects_exact_timestamp_ignores_a_slightly_slow_clock() -> None:
    start = [snapshot(1, 100, timeline=A), log(1, 5, 100, 110, timeline=A)]
    behind = [snapshot(12, 101, timeline=A), log(12, 14, 101, 102, timeline=A)]
    assert plan_at(catalog(*start, log(5, 12, 110, 109, timeline=A)), 110).revision == 5
    # Further apart, either clock may be the wrong one.
    with pytest.raises(ArchiveError, match=r"a clock was wrong .* --revision 5$"):
        plan_at(catalog(*start, log(5, 12, 110, 101, timeline=A), *behind), 110)
    with pytest.raises(ArchiveError, match=r"a clock was wrong .* --revision 5$"):
        plan_at(catalog(*start, *behind), 110)  # after a gap it may be far behind


def test_restoring_by_time_is_refused_in_the_period_repeated_after_a_fast_clock_was_reset() -> None:
    """The first clock was 15 s ahead, and nothing was archived for 8 s."""
    ahead = [
        snapshot(1, 120, timeline=A),
        log(1, 3, 120, 121, timeline=A),
        log(3, 5, 121, 125, timeline=A),
    ]
    right = [
        log(5, 9, 0, 118, timeline=A),
        log(9, 10, 118, 123, timeline=A),
        log(10, 11, 123, 130, timeline=A),
    ]
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(catalog(*ahead, *right), 122)


def test_restoring_by_time_is_refused_just_before_and_after_a_large_backward_clock_jump() -> None:
    """The clock was ahead from revision 3 on, or has been behind since revision 6."""
    times = [100, 110, 5000, 5010, 5020, 200, 210]
    logs = [log(at, at + 1, times[at - 1], times[at], timeline=A) for at in range(1, len(times))]
    found = catalog(snapshot(1, 100, timeline=A), *logs)
    assert plan_at(found, 105).revision == 1
    for seconds in (150, 5005):
        with pytest.raises(ArchiveError, match="a clock was wrong"):
            plan_at(found, seconds)
    with pytest.raises(ArchiveError, match=r"revision 2 \(.*; revision 6 \(.* is --revision 6$"):
        plan_at(found, 205)


@pytest.mark.parametrize("error", [-50 * DAY, 0, 50 * DAY])
@pytest.mark.parametrize("old", [ONE, A], ids=["format 1", "format 2"])
def test_restore_chooses_the_child_timeline_over_its_parent_even_if_its_clock_is_50_days_off(
    old: Timeline, error: int
) -> None:
    now = 100 * DAY
    before = [snapshot(10, now, timeline=old), log(10, 20, now, now + 10, timeline=old, writer=77)]
    child = snapshot(10**9 + 15, now + 20 + error, timeline=B)._replace(
        parent=old.number, writer=77
    )
    assert catalog(*before, child).plan().snapshot == child
    went_on = log(20, 21, now + 10, now + 30, timeline=old)._replace(writer=78)
    if old.format > 1:
        with pytest.raises(ArchiveError, match="several clusters"):
            catalog(*before, child, went_on).plan()


def test_a_restore_outside_the_archived_range_names_the_nearest_restorable_revision() -> None:
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), snapshot(50, 150))
    for wanted, named in ((3, 10), (24, 20), (45, 50), (99, 50)):
        with pytest.raises(ArchiveError, match=f"can be restored is --revision {named}$"):
            found.plan(wanted)
    for seconds, named in ((5, 10), (115, 20), (145, 50), (2000 * DAY, 50)):
        with pytest.raises(ArchiveError, match=f"can be restored is --revision {named}$"):
            plan_at(found, seconds)


@pytest.mark.parametrize(("timeline", "named"), [(ONE, 20), (A, 18)], ids=["format 1", "format 2"])
def test_the_nearest_restorable_revision_in_a_format_1_archive_is_the_end_of_a_log_object(
    timeline: Timeline, named: int
) -> None:
    orphan = log(12, 17, 102, 107, timeline=timeline)
    found = catalog(
        snapshot(10, 100, timeline=timeline), orphan, log(10, 20, 100, 110, timeline=timeline)
    )
    assert nearest(found.choose(), 18) == named


def test_format_1_prefers_the_newest_snapshot_to_a_deposed_leaders_late_log() -> None:
    start = [snapshot(12, 100), snapshot(13, 105), log(13, 13, 105, 107)]
    late, newest = log(12, 13, 100, 108), snapshot(13, 115)
    assert catalog(*start, late, newest).plan() == RestorePlan(newest, [])


def test_a_lone_format_1_log_with_a_later_timestamp_does_not_supersede_another_timeline() -> None:
    """The rest of its own timeline is lost, and its successor's clock is behind."""
    whole, stray = snapshot(3, 100), log(3, 3, 0, 100 + HOUR, timeline=TWO)
    assert len(catalog(whole, stray).lineages()) == 2


def test_restoring_is_refused_if_the_order_of_format_1_logs_is_ambiguous() -> None:
    """Earlier releases wrote them when the clock went back."""
    start = [snapshot(1, 5000), log(1, 8, 5000, 5010)]
    one, other, leaving = log(8, 8, 5010, 100), log(8, 8, 100, 110), log(8, 9, 110, 5030)
    assert catalog(*start, one, leaving).plan().logs == [start[1], one, leaving]
    with pytest.raises(ArchiveError, match=r"cannot be restored.* --revision 8"):
        catalog(*start, one, other, leaving).plan()
    # The next leader's first log is undated, and has all tables.
    mended = log(8, 8, 0, 5011)
    assert catalog(*start, one, other, mended).plan().logs[-1] == mended


def test_a_restore_plan_falls_back_to_an_older_snapshot_and_logs_if_the_newest_is_unusable() -> (
    None
):
    old, new = snapshot(1, 100, timeline=A), snapshot(5, 110, timeline=A)
    logs = [log(1, 7, 100, 120, timeline=A)]
    found = catalog(old, new, *logs)
    assert found.plan() == RestorePlan(new, logs)
    assert found.without({new}).plan() == RestorePlan(old, logs)


def removed(names: list[Name], keep: Keep, now: float, **more: int) -> list[Name]:
    found = catalog(*names)
    lineage = found.lineage(found.timelines[-1])
    return [each.name for each in to_remove(lineage, keep, int(now * S), **more)]


def test_retention_keeps_everything_needed_to_restore_within_its_period() -> None:
    hours = hourly(4)
    logs = [log(at + 1, at + 2, at * HOUR, (at + 1) * HOUR - 1, timeline=A) for at in range(3)]
    gone = removed([*hours, *logs], Keep(1.5 * HOUR), 3 * HOUR)
    assert gone == [hours[0], logs[0]]
    # However old the newest state is, it stays.
    gone = removed([*hours, *logs], Keep(HOUR), 900 * HOUR, waited_ns=800 * HOUR * S)
    assert set(gone) == {*hours[:3], *logs}


@pytest.mark.parametrize("every", [0, HOUR * S], ids=["by hand", "by the leader"])
def test_a_forward_clock_jump_causes_no_extra_snapshots_to_be_pruned(every: int) -> None:
    hours, keep = hourly(30), Keep(DAY, daily=2)
    right = removed(hours, keep, 29 * HOUR, every_ns=every)
    assert right == hours[:5]
    assert removed(hours, keep, 30 * DAY, every_ns=every) == right
    jumped = [*hours, snapshot(31, 30 * DAY, timeline=A)]
    assert removed(jumped, keep, 30 * DAY, every_ns=every) == right
    assert removed(jumped, keep, 29 * HOUR, every_ns=every) == right


def test_retention_thins_older_snapshots_to_daily_and_weekly_ones() -> None:
    hours = [snapshot(hour + 1, hour * HOUR) for hour in range(24 * 21)]
    now = (24 * 21 * HOUR - 60) * S
    gone = {each.name for each in to_remove(catalog(*hours).timelines, Keep(DAY, 0, 3, 2), now)}
    kept = [each.until // (HOUR * S) for each in hours if each not in gone]
    # The epoch was a Thursday: weeks end after hour 95, 263 and 431.
    assert kept == [431, 455, *range(479, 504)]


@pytest.mark.parametrize(("old", "left"), [(ONE, 0), (A, 1)], ids=["format 1", "format 2"])
def test_a_replaced_timeline_is_pruned_after_the_retention_period(old: Timeline, left: int) -> None:
    """The last state of another identity stays: that cluster may only be idle."""
    ended = hourly(3, old)
    later = [each._replace(parent=old.number) for each in hourly(3, B, first=3)]
    assert removed([*ended, *later], Keep(HOUR), 5 * HOUR) == [*ended[: 3 - left], later[0]]
    assert removed([*ended, *later], Keep(DAY), 5 * HOUR) == []


@pytest.mark.parametrize("seed", range(12))
def test_random_clock_jumps_never_get_snapshots_pruned_before_their_retention_ends(
    seed: int,
) -> None:
    """Three weeks of snapshots, pruned after each; the clock jumps for hours or for days."""
    rng, keep, every = Random(seed), Keep(DAY, daily=7, weekly=2), 4 * HOUR
    made: dict[Name, int] = {}
    present: list[Name] = []
    error, right_again, jumps = 0, 0, 0
    for number in range(1, 21 * 6 + 1):
        now = 500 * DAY + number * every
        if now >= right_again:
            error = 0
            if rng.random() < 0.04 and number < 60:
                error = rng.choice((-1, 1)) * rng.choice((2, 3, 30, 365)) * DAY
                right_again, jumps = now + rng.choice((HOUR, DAY, 4 * DAY)), jumps + 1
        present.append(snapshot(number, now + error, timeline=A))
        made[present[-1]] = now
        gone = removed(present, keep, now + error, every_ns=every * S)
        present = [each for each in present if each not in gone]
        ages = [now - made[each] for each in present]
        assert not any(now - made[each] <= DAY for each in gone)
        assert ages[0] >= min(now - 501 * DAY, 5 * DAY)
        daily = [age for age in ages if age < 5 * DAY]
        assert all(older - newer <= DAY for older, newer in pairwise(daily))
    assert len(present) <= 7 + 7 + 2 + 2 * jumps


@pytest.mark.parametrize("error", [-2 * DAY, 365 * DAY])
def test_pruning_under_a_wrong_clock_keeps_the_daily_snapshots(error: int) -> None:
    days = [snapshot(day, day * DAY - HOUR, timeline=A) for day in range(100, 104)]
    first = 103 * DAY
    today = [snapshot(200 + hour, first + hour * HOUR, timeline=A) for hour in range(4)]
    wrong = [snapshot(300 + hour, first + hour * HOUR + error, timeline=A) for hour in range(4, 12)]
    now, keep = wrong[-1].until / S, Keep(2 * HOUR, daily=14)
    gone = removed([*days, *today, *wrong], keep, now, every_ns=HOUR * S)
    assert gone == [*today[:-1], *wrong[:-3]]


def test_a_restore_error_lists_revisions_archived_under_a_wrong_clock_as_of_unknown_time() -> None:
    found = catalog(snapshot(1, DAY, timeline=A), log(1, 5, 0, 100, timeline=A))
    with pytest.raises(ArchiveError, match=r"it has an unknown time \(revisions 1 to 5\);"):
        found.plan(9)


def test_restore_demands_a_timeline_choice_if_an_unrelated_format_1_timeline_looks_newer() -> None:
    """Only its label speaks, and by that it may be another cluster that still runs."""
    stray = snapshot(1, DAY)
    upgraded = snapshot(12, DAY - HOUR, timeline=A)._replace(parent=TWO.number)
    found = catalog(stray, upgraded)
    with pytest.raises(ArchiveError, match=f"choose with --timeline {A.short}"):
        found.plan()
    assert found.only(A.short).plan().snapshot == upgraded


@pytest.mark.parametrize("label", [105, 500])
def test_restore_asks_to_choose_between_format_1_timelines_ending_at_one_revision(
    label: int,
) -> None:
    """A deposed leader began one, while leases went on changing in the other (seed 7701871)."""
    names = snapshot(21, 100), log(21, 22, 100, 110), log(22, 22, 110, 120)
    late = snapshot(22, label, timeline=TWO)
    with pytest.raises(ArchiveError, match="choose with --timeline"):
        catalog(*names, late).plan()
    assert catalog(*names, late, log(22, 23, label, 600, TWO)).plan().snapshot == late


def test_an_old_snapshot_is_not_pruned_if_a_wrong_clock_left_the_next_snapshot_undated() -> None:
    """The clock was set back before the one, and forward during a restart (seed 7830352)."""
    first, last = snapshot(1, HOUR, timeline=A), snapshot(3, 4 * HOUR, timeline=A)
    for since, gone in ((HOUR, [first]), (0, [])):
        names = [first, snapshot(2, 2 * HOUR, since=since, timeline=A), last]
        assert removed(names, Keep(HOUR), 4 * HOUR, every_ns=DAY * S) == gone


def test_retention_counts_from_a_writes_timestamp_however_late_it_was_committed() -> None:
    """No kept time gives the revision before it, with or without pruning (seed 7840221)."""
    old = [snapshot(6, 8, timeline=A), log(6, 7, 8, 12, timeline=A)]
    kept = [snapshot(7, 13, timeline=A), log(7, 8, 13, 18, timeline=A), snapshot(8, 23, timeline=A)]
    assert removed(old + kept, Keep(6), 23, every_ns=10 * S) == old
    assert plan_at(catalog(*old, *kept), 17).revision == plan_at(catalog(*kept), 17).revision == 7


@pytest.mark.parametrize("later", [A, B], ids=["one history", "two"])
def test_restoring_by_time_is_refused_where_timestamps_go_back_across_a_gap(
    later: Timeline,
) -> None:
    """The time that the gap lasted hides a part of the jump (seed 7850748)."""
    ahead = snapshot(1, 115, timeline=A), log(1, 2, 115, 117, timeline=A)
    right = [snapshot(22, 112, timeline=later)]
    right += [log(22 + n, 23 + n, 112 + 6 * n, 118 + 6 * n, timeline=later) for n in range(3)]
    parent = {"parent": A.number, "writer": 0} if later is B else {}
    found = catalog(*ahead, *(each._replace(**parent) for each in right))
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(found, 116)
    assert plan_at(found, 125).revision == 24


def led(term: int, *names: Name) -> list[Name]:
    return [each._replace(term=term) for each in names]


def test_restoring_to_a_time_covered_by_two_leaders_clocks_is_refused() -> None:
    """The first one's clock is ahead, and the second one's labels catch up (seed 8140656)."""
    ahead = [log(n, n + 1, 100 + 4 * n, 104 + 4 * n, A) for n in range(1, 6)]
    found = catalog(
        *led(2, snapshot(1, 104, timeline=A), *ahead),
        *led(3, log(6, 7, 0, 110, A), log(7, 8, 110, 130, A), log(8, 9, 130, 140, A)),
    )
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(found, 118)
    assert plan_at(found, 135).revision == 8


def test_a_clock_corrected_between_leaders_leaves_earlier_times_restorable() -> None:
    right = [log(n, n + 1, 100 + 4 * n, 104 + 4 * n, A) for n in range(1, 6)]
    found = catalog(
        *led(2, snapshot(1, 104, timeline=A), *right),
        *led(3, log(6, 7, 0, 10, A)),
        *led(4, log(7, 8, 10, 130, A)),
    )
    assert plan_at(found, 118).revision == 4


def test_restoring_to_a_time_that_later_timestamps_contradict_is_refused() -> None:
    """A snapshot's clock is 15 s ahead, and the next label shows only 8 of them (seed 8142314)."""
    found = catalog(
        *(snapshot(1, 111, timeline=A), log(1, 3, 111, 117, A), snapshot(4, 129, timeline=A)),
        *(log(3, 5, 117, 121, A), log(5, 6, 121, 131, A), log(6, 7, 131, 140, A)),
    )
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(found, 125)
    assert plan_at(found, 135).revision == 6


def test_a_time_that_a_clock_showed_twice_is_refused_in_format_1() -> None:
    """It was 15 s ahead, and names have no terms (seed 67)."""
    ahead = [log(n, n + 1, 114 + n, 115 + n) for n in range(1, 6)]
    right = [log(6, 7, 0, 109), snapshot(7, 115), snapshot(7, 121)]
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(catalog(snapshot(1, 115), *ahead, *right), 119)


def labelled(*times: int) -> Catalog:
    """One revision for each label."""
    logs = [log(at, at + 1, *two) for at, two in enumerate(pairwise(times), 1)]
    return catalog(snapshot(1, times[0]), *logs)


def test_restoring_to_a_time_before_two_backward_clock_jumps_still_succeeds() -> None:
    assert plan_at(labelled(5000, 5010, 5020, 5030, 1440, 5060, 5055, 5070), 5010).revision == 2


def test_restoring_to_a_time_that_a_small_backward_clock_step_repeated_is_refused() -> None:
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        plan_at(labelled(100, 235, 237, 239, 232, 233, 336), 236)


@pytest.mark.parametrize("earlier", [log(4, 5, 90, 101, A), snapshot(5, 101, timeline=A)])
def test_a_snapshots_time_is_restorable_even_if_the_next_log_starts_a_second_later(earlier):
    """A snapshot takes its label before it waits for the store's commit (seed 9960854)."""
    overtaken = snapshot(5, 100, timeline=A)._replace(end=6)
    found = catalog(earlier, overtaken, log(5, 9, 101, 110, A))
    assert plan_at(found, 100).revision == 5
    assert [(e.since // S, e.until // S) for e in found.stretches() if e.dated] == [(100, 110)]
    with pytest.raises(ArchiveError, match="does not hold"):
        plan_at(found, 99)


def test_restoring_by_time_uses_logs_if_a_snapshot_is_dated_before_changes_it_contains():
    found = catalog(
        snapshot(4, 90, timeline=A), log(4, 5, 90, 101, A), snapshot(9, 100, timeline=A)
    )
    assert [plan_at(found, at).revision for at in (100, 101)] == [4, 5]


@pytest.mark.parametrize(("term", "dated"), [(2, [100, 200, 500]), (1, [100, 200])])
def test_a_log_stamped_far_in_the_future_makes_its_own_and_the_next_logs_time_untrusted(
    term, dated
):
    names = [snapshot(1, 100, timeline=A)._replace(term=1)]
    for first, (label, writer) in enumerate([(200, 1), (9000, term), (400, 3), (500, 3)], 1):
        names.append(log(first, first + 1, label, label, A)._replace(term=writer))
    periods = periods_of(catalog(*names).timelines, 1000 * S)
    assert [each.until // S for each in names if periods[each].dated] == dated
