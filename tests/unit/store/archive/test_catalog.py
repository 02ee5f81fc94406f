"""The listing alone says what can be restored, and how."""

import pytest

from pykvd.config.backup import Keep
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.history import Plan
from pykvd.store.archive.names import History, Name, ObjectKind
from pykvd.store.archive.retention import to_remove

S = 10**9
HOUR, DAY = 3600, 86400
ONE, TWO = History(1, 1, 1), History(1, 2, 1)
ELSEWHERE = History(9, 3, 1)
A, B = (History(1, number, 2, f"{number:032x}") for number in (10, 11))
NOW = 1000 * DAY * S


def snapshot(last: int, at: int, first: int = -1, since: int = -1, line: History = ONE) -> Name:
    first, since = first if first > 0 else last, since if since >= 0 else at
    return placed(Name(line, ObjectKind.SNAPSHOT, first, last, since * S, at * S, 0, 0), last)


def log(
    first: int, last: int, since: int, until: int, line: History = ONE, writer: int = 0
) -> Name:
    return placed(Name(line, ObjectKind.LOG, first, last, since * S, until * S, 0, writer), first)


def placed(name: Name, start: int) -> Name:
    """In format 2, with indexes that equal the revisions."""
    return name._replace(start=start, end=name.last) if name.history.format > 1 else name


def catalog(*names: Name) -> Catalog:
    return Catalog(((str(each), 10) for each in names), NOW)


def spans(found: Catalog) -> list[tuple[int, int, bool]]:
    return [(each.first, each.last, each.gap) for each in found.stretches()]


def test_logs_join_snapshots_to_a_stretch() -> None:
    found = catalog(
        snapshot(10, 100), log(10, 20, 100, 110), log(20, 30, 110, 120), snapshot(25, 115)
    )
    (stretch,) = found.stretches()
    assert (stretch.first, stretch.last, stretch.snapshots, stretch.size) == (10, 30, 2, 40)
    assert (stretch.since, stretch.until) == (100 * S, 120 * S)


def test_a_missing_log_is_a_gap() -> None:
    found = catalog(
        snapshot(10, 100), log(10, 20, 100, 110), log(30, 40, 120, 130), snapshot(50, 150)
    )
    assert spans(found) == [(10, 20, False), (20, 49, True), (50, 50, False)]
    with pytest.raises(ArchiveError, match="does not hold revision 35; it has"):
        found.plan(35)
    with pytest.raises(ArchiveError, match="does not hold 1970-01-01T00:02:05Z"):
        found.plan(time_ns=125 * S)


def test_the_past_that_a_snapshot_holds_has_only_keys() -> None:
    late = snapshot(50, 150, first=15, since=105)
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), late)
    assert spans(found) == [(10, 20, False), (20, 50, True), (50, 50, False)]
    assert found.stretches()[1].keys_only
    assert found.plan(35) == Plan(late, (), 35, keys_only=True)
    assert found.plan(time_ns=125 * S) == Plan(late, (), time_ns=125 * S, keys_only=True)
    assert not found.plan(18).keys_only


def test_a_restore_reads_no_more_than_it_needs() -> None:
    base, logs = snapshot(10, 100), [log(10, 20, 100, 110), log(20, 30, 110, 120)]
    found = catalog(snapshot(1, 50), base, *logs)
    assert found.plan(10) == Plan(base, logs[:1], 10)
    assert found.plan(15) == Plan(base, logs[:1], 15)
    assert found.plan(30) == Plan(base, logs, 30)
    assert found.plan(time_ns=105 * S) == Plan(base, logs[:1], time_ns=105 * S)
    assert found.plan() == Plan(base, logs)


def test_objects_of_two_leaders_overlap_and_fit() -> None:
    names = [log(10, 20, 100, 110, writer=1), log(15, 17, 105, 107, writer=2)]
    found = catalog(snapshot(10, 100), *names, log(17, 40, 107, 130, writer=2))
    assert spans(found) == [(10, 40, False)]
    assert found.plan(35).logs[-1].last == 40


def test_a_time_without_changes_is_covered() -> None:
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), snapshot(20, 5000))
    assert found.plan(time_ns=3000 * S).snapshot.last == 10
    with pytest.raises(ArchiveError):
        found.plan(time_ns=5001 * S)


def test_after_a_restore_the_history_of_the_time_counts() -> None:
    found = catalog(snapshot(10, 100), log(10, 20, 100, 110), snapshot(1000, 500, line=TWO))
    assert found.plan(time_ns=105 * S).snapshot.history == ONE
    assert found.plan().snapshot.history == TWO
    assert spans(found) == [(10, 20, False), (20, 999, True), (1000, 1000, False)]
    assert found.only("00000001").plan().snapshot.history == ONE
    with pytest.raises(ArchiveError, match="no history 'x'; it has: 00000001, 00000002"):
        found.only("x")


def test_the_past_that_a_restored_cluster_brings_along_does_not_count() -> None:
    old = [snapshot(10, 100), log(10, 20, 100, 200)]
    restored = snapshot(12, 500, first=1, since=50, line=B)._replace(parent=ONE.number)
    found = catalog(*old, restored)
    assert found.plan(time_ns=150 * S).snapshot.history == ONE
    assert found.plan(time_ns=500 * S).snapshot.history == B
    # Where nothing else has a time, the later snapshot has its keys.
    assert found.plan(time_ns=60 * S) == Plan(restored, (), time_ns=60 * S, keys_only=True)


def test_two_live_clusters_at_one_place_are_told_apart() -> None:
    found = catalog(
        snapshot(10, 100),
        log(10, 20, 100, 5000),
        snapshot(15, 1000, line=ELSEWHERE),
        log(15, 30, 1000, 5001, line=ELSEWHERE),
    )
    with pytest.raises(ArchiveError, match=r"--history 00000001 .* or 00000003 \(cluster 9, "):
        found.plan()
    assert found.plan(12, cluster_id=1).snapshot.history == ONE


def test_a_history_after_an_upgrade_continues_that_of_format_1() -> None:
    left_by_pruning = log(5, 10, 90, 95)
    old = [left_by_pruning, snapshot(10, 100), log(10, 20, 100, 110)]
    found = catalog(*old, snapshot(20, 120, first=1, since=50, line=A))
    assert spans(found) == [(10, 20, False), (20, 20, False)]
    assert (found.plan(15).snapshot.history, found.plan().snapshot.history) == (ONE, A)
    assert found.lines[0].orphans() == []


def test_nothing_there() -> None:
    with pytest.raises(ArchiveError, match="holds no snapshot"):
        catalog().plan()


@pytest.mark.parametrize("old", [ONE, A], ids=["format 1", "format 2"])
def test_a_missing_log_refuses_the_newest_state(old: History) -> None:
    orphan = log(30, 40, 120, 130, line=old)
    found = catalog(snapshot(10, 100, line=old), log(10, 20, 100, 110, line=old), orphan)
    assert spans(found) == [(10, 20, False), (20, 40, True)]
    assert found.lines[0].orphans() == [orphan]
    with pytest.raises(ArchiveError, match=r"revision 40, cannot be restored.* --revision 20"):
        found.plan()


@pytest.mark.parametrize(("old", "new"), [(ONE, TWO), (A, B)], ids=["format 1", "format 2"])
def test_a_restart_on_an_empty_disk_is_another_cluster(old: History, new: History) -> None:
    found = catalog(snapshot(10, 100, line=old), snapshot(1, 9000, line=new))
    for revision in (None, 10):
        with pytest.raises(ArchiveError, match="several clusters: choose with --history"):
            found.plan(revision)
    assert found.lineage(found.lines[-1]) == found.lines[-1:]


def test_a_restored_cluster_replaces_only_one_that_has_ended() -> None:
    old, restored = snapshot(10, 100, line=A), snapshot(99, 200, line=B)._replace(parent=A.number)
    assert catalog(old, restored).plan().snapshot == restored
    with pytest.raises(ArchiveError, match="several clusters"):
        catalog(old, restored, log(10, 11, 100, 201, line=A)).plan()


def test_the_log_orders_objects_whatever_their_times() -> None:
    times = [100, 110, 30 * DAY, 30 * DAY + 1, 120, 130, 140, 150]
    logs = [log(at, at + 1, times[at - 1], times[at], line=A) for at in range(1, len(times))]
    found = catalog(snapshot(1, 100, line=A), *logs)
    assert found.plan().logs == logs
    dated = [(each.first, each.last, each.dated) for each in found.stretches()]
    assert dated == [(1, 2, True), (2, 5, False), (5, 8, True)]
    assert found.plan(time_ns=125 * S).logs == logs[:5]
    with pytest.raises(ArchiveError, match="a clock was wrong around"):
        found.plan(time_ns=115 * S)


def test_a_bad_snapshot_is_replaced_by_an_older_one_and_logs() -> None:
    old, new = snapshot(1, 100, line=A), snapshot(5, 110, line=A)
    logs = [log(1, 7, 100, 120, line=A)]
    found = catalog(old, new, *logs)
    assert found.plan() == Plan(new, logs)
    assert found.without({new}).plan() == Plan(old, logs)


def hourly(count: int, line: History = A, first: int = 0) -> list[Name]:
    return [snapshot(hour + 1, hour * HOUR, line=line) for hour in range(first, first + count)]


def removed(names: list[Name], keep: Keep, now: float, **more: int) -> list[Name]:
    found = catalog(*names)
    lineage = found.lineage(found.lines[-1])
    return [each.name for each in to_remove(lineage, keep, int(now * S), **more)]


def test_retention_keeps_every_moment_of_its_time() -> None:
    hours = hourly(4)
    logs = [log(at + 1, at + 2, at * HOUR, (at + 1) * HOUR - 1, line=A) for at in range(3)]
    gone = removed([*hours, *logs], Keep(1.5 * HOUR), 3 * HOUR)
    assert gone == [hours[0], logs[0]]
    # However old the newest state is, it stays.
    gone = removed([*hours, *logs], Keep(HOUR), 900 * HOUR, waited_ns=800 * HOUR * S)
    assert set(gone) == {*hours[:3], *logs}


@pytest.mark.parametrize("every", [0, HOUR * S], ids=["by hand", "by the leader"])
def test_a_clock_that_jumps_removes_nothing(every: int) -> None:
    hours, keep = hourly(30), Keep(DAY, daily=2)
    right = removed(hours, keep, 29 * HOUR, every_ns=every)
    assert right == hours[:5]
    assert removed(hours, keep, 30 * DAY, every_ns=every) == right
    jumped = [*hours, snapshot(31, 30 * DAY, line=A)]
    assert removed(jumped, keep, 30 * DAY, every_ns=every) == right
    assert removed(jumped, keep, 29 * HOUR, every_ns=every) == right


def test_retention_thins_out_what_is_older() -> None:
    hours = [snapshot(hour + 1, hour * HOUR) for hour in range(24 * 21)]
    now = (24 * 21 * HOUR - 60) * S
    gone = {each.name for each in to_remove(catalog(*hours).lines, Keep(DAY, 0, 3, 2), now)}
    kept = [each.until // (HOUR * S) for each in hours if each not in gone]
    # The epoch was a Thursday: weeks end after hour 95, 263 and 431.
    assert kept == [431, 455, *range(479, 504)]


@pytest.mark.parametrize(("old", "left"), [(ONE, 0), (A, 1)], ids=["format 1", "format 2"])
def test_a_history_that_was_replaced_goes_when_its_time_is_over(old: History, left: int) -> None:
    """The last state of another identity stays: that cluster may only be idle."""
    ended = hourly(3, old)
    later = [each._replace(parent=old.number) for each in hourly(3, B, first=3)]
    assert removed([*ended, *later], Keep(HOUR), 5 * HOUR) == [*ended[: 3 - left], later[0]]
    assert removed([*ended, *later], Keep(DAY), 5 * HOUR) == []
