"""Samples of time against a list of every change."""

from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.revision_times import EMPTY, MAX_BREAKS, RESOLUTION_NS, Entry, RevisionTimes

#: The present, where no clock is ahead of it.
FUTURE = 1 << 62
#: Tenths of a second between one change and the next; clocks of proposers may step back.
steps = st.lists(st.integers(-5, 40), max_size=60)


def written(deltas: list[int]) -> tuple[RevisionTimes, list[int]]:
    """A timeline of changes, and the time of each; change i makes revision EMPTY + 1 + i."""
    timeline = RevisionTimes()
    times: list[int] = []
    now = 100 * RESOLUTION_NS
    for position, delta in enumerate(deltas):
        now += delta * RESOLUTION_NS // 10
        times.append(now)
        if timeline.is_due(now):
            timeline.note(now, EMPTY + position)
    return timeline, times


@given(steps)
def test_a_revisions_recorded_write_time_is_accurate_to_within_the_sampling_interval(
    deltas: list[int],
) -> None:
    timeline, times = written([abs(delta) for delta in deltas])
    for position, time_ns in enumerate(times):
        told = timeline.time_of(EMPTY + 1 + position, FUTURE)
        assert told is not None
        assert 0 <= time_ns - told < RESOLUTION_NS
    assert timeline.time_of(EMPTY, FUTURE) is None


@given(steps, st.integers(0, 3000))
def test_looking_up_the_revision_at_a_given_time_is_accurate_to_within_the_sampling_interval(
    deltas: list[int], tenths: int
) -> None:
    timeline, times = written([abs(delta) for delta in deltas])
    newest = EMPTY + len(times)
    asked = 99 * RESOLUTION_NS + tenths * RESOLUTION_NS // 10

    def exact(at: int) -> int:
        return EMPTY + sum(time_ns <= at for time_ns in times)

    told = timeline.revision_at(asked, newest, FUTURE)
    assert told is not None
    assert exact(asked - RESOLUTION_NS) <= told <= exact(asked)


@given(steps, st.integers(1, 80))
def test_compaction_keeps_the_recorded_write_times_of_all_later_revisions(
    deltas: list[int], revision: int
) -> None:
    timeline, times = written(deltas)
    newest = EMPTY + len(times)
    before = {each: timeline.time_of(each, FUTURE) for each in range(revision + 1, newest + 1)}
    timeline.forget(revision)
    assert {each: timeline.time_of(each, FUTURE) for each in before} == before
    if revision > newest + 1 and times:
        assert timeline.revision_at(0, newest, FUTURE) in (None, EMPTY)


@given(steps)
def test_recorded_revision_write_times_are_the_same_after_saving_and_loading(
    deltas: list[int],
) -> None:
    timeline, times = written(deltas)
    kept = RevisionTimes()
    again, now = RevisionTimes(), 100 * RESOLUTION_NS
    entries = []
    for position, delta in enumerate(deltas):
        now += delta * RESOLUTION_NS // 10
        if kept.is_due(now):
            entries += kept.note(now, EMPTY + position)
    again.load(entries)
    for revision in range(EMPTY, EMPTY + len(times) + 1):
        assert again.time_of(revision, FUTURE) == timeline.time_of(revision, FUTURE)


def test_a_revisions_time_is_recorded_after_one_interval_or_a_large_backward_clock_jump() -> None:
    timeline = RevisionTimes()
    timeline.note(20 * RESOLUTION_NS, EMPTY)
    assert not timeline.is_due(11 * RESOLUTION_NS)
    assert not timeline.is_due(21 * RESOLUTION_NS - 1)
    assert timeline.is_due(21 * RESOLUTION_NS)
    assert timeline.is_due(10 * RESOLUTION_NS)


DAY = 86400 * RESOLUTION_NS


@given(
    gaps=st.lists(st.integers(1, 30), min_size=12, max_size=60),
    wrong=st.integers(1, 30),
    length=st.integers(1, 3),
    error=st.sampled_from((-DAY, -DAY // 24, DAY // 24, DAY)),
    tenths=st.integers(0, 2000),
)
@example(gaps=[1, 1, 10, *[1] * 9], wrong=1, length=2, error=-DAY, tenths=12)
def test_time_to_revision_lookups_are_right_or_uncertain_after_writes_from_a_wrong_clock(
    gaps: list[int], wrong: int, length: int, error: int, tenths: int
) -> None:
    """Some changes are dated wrongly: all answers are right at any moment, or uncertain."""
    timeline, table, times = RevisionTimes(), {}, []
    now = 2 * DAY
    asked = now + tenths * RESOLUTION_NS // 10
    for position, gap in enumerate(gaps):
        now += gap * RESOLUTION_NS // 10
        times.append(now)
        told = now + error if wrong <= position < wrong + length else now
        if timeline.is_due(told):
            save(table, timeline.note(told, EMPTY + position))
        check_answers(timeline, times, asked, now)
    # With more right samples than wrong ones nothing but the wrong clock's changes is uncertain.
    for _ in range(2 * length + 3):
        now += 2 * RESOLUTION_NS
        times.append(now)
        if timeline.is_due(now):
            save(table, timeline.note(now, EMPTY + len(times) - 1))
    again = RevisionTimes()
    again.load(sorted(table.items()))
    for each in (timeline, again):
        check_answers(each, times, asked, now)
        newest = EMPTY + len(times)
        assert each.revision_at(now + 5 * RESOLUTION_NS, newest, FUTURE) == newest
        assert each.revision_at(now - RESOLUTION_NS // 2, newest, FUTURE) == newest - 1
        assert each.time_of(newest, FUTURE) == now


def save(table: dict[bytes, bytes], entries: list[Entry]) -> None:
    for key, value in entries:
        if value is None:
            del table[key]
        else:
            table[key] = value


def check_answers(timeline: RevisionTimes, times: list[int], asked: int, now: int) -> None:
    newest = EMPTY + len(times)
    try:
        told = timeline.revision_at(asked, newest, now)
    except UncertainTimeError:
        pass
    else:
        earliest = sum(each <= asked - RESOLUTION_NS for each in times)
        assert told is None or earliest <= told - EMPTY <= sum(each <= asked for each in times)
    for revision, time_ns in enumerate(times, EMPTY + 1):
        dated = timeline.time_of(revision, now)
        assert dated is None or 0 <= time_ns - dated < RESOLUTION_NS


def test_recorded_revision_times_use_bounded_memory_while_member_clocks_keep_disagreeing() -> None:
    timeline, now = RevisionTimes(), 2 * DAY
    for revision in range(EMPTY, 2000):
        now += RESOLUTION_NS // 3
        told = now + revision % 2 * DAY
        if timeline.is_due(told):
            timeline.note(told, revision)
    with pytest.raises(UncertainTimeError):
        timeline.revision_at(now, 2000, now)
    assert len(timeline) < 4 * MAX_BREAKS


def test_time_to_revision_lookup_without_recorded_times_succeeds_only_for_an_empty_store() -> None:
    assert RevisionTimes().revision_at(1, EMPTY, FUTURE) == EMPTY
    assert RevisionTimes().revision_at(1, EMPTY + 1, FUTURE) is None


def test_a_revision_stamped_by_a_slow_clock_still_has_an_unknown_time_after_a_compaction() -> None:
    """Without the sample before the wrong one, the wrong one would look right."""
    timeline = RevisionTimes()
    right, wrong = 10**18, 10**18 - 86_400 * 10**9
    timeline.note(right, 1)
    timeline.note(wrong, 3)
    timeline.forget(3)
    timeline.note(right + 3 * 10**9, 4)
    assert timeline.time_of(4, right + 5 * 10**9) is None


@pytest.mark.parametrize("clocks", [2, 3, 5])
@pytest.mark.parametrize(("tick", "apart"), [(1, 3600), (RESOLUTION_NS, 12)])
def test_a_restart_does_not_change_the_recorded_revision_times_when_member_clocks_disagree(
    clocks, tick, apart
) -> None:
    """Else members' tables differ (seed 7831300). Coarse clocks show the same time twice."""
    rng = Random(clocks)
    for _ in range(100):
        running, table, now = RevisionTimes(), {}, 0
        for revision in range(EMPTY, 60):
            now += rng.randrange(0, 3 * RESOLUTION_NS, tick)
            told = now + rng.randrange(clocks) * apart * RESOLUTION_NS
            restarted = RevisionTimes()
            restarted.load(table.items())
            assert restarted.is_due(told) == running.is_due(told)
            if running.is_due(told):
                entries = running.note(told, revision)
                assert restarted.note(told, revision) == entries
                save(table, entries)
            if rng.random() < 0.05:
                save(table, running.forget(rng.randint(0, revision)))


def test_two_revisions_with_the_same_timestamp_both_get_a_stored_revision_time():
    """A slow clock's two batches enclose another member's (seed 8141750)."""
    timeline, table = RevisionTimes(), {}
    for revision, time_ns in enumerate((DAY, 2 * DAY, DAY), EMPTY):
        save(table, timeline.note(time_ns, revision))
    assert len(table) == len(timeline) == 3
