"""What the records of a log add up to."""

from __future__ import annotations

import pytest

from pykvd.store.wal import EntryRecord, HardState, Metadata, Record, Replay, Snapshot
from pykvd.store.wal.replay import ReplayError


def replay(*records: Record) -> Replay:
    """The state that the records stand for."""
    state = Replay()
    for record in records:
        state.feed(record)
    state.finish()
    return state


def entry(index: int, term: int = 1) -> EntryRecord:
    """An entry that tells its index and term."""
    return EntryRecord(term, index, 0, b"%d/%d" % (index, term))


def test_an_empty_log_is_at_index_zero() -> None:
    assert replay() == Replay()
    assert replay().last_index == 0


def test_replay_returns_the_last_written_metadata_and_hard_state() -> None:
    state = replay(Metadata(b"a"), HardState(1, 1, 0), Metadata(b"b"), HardState(2, 0, 1))
    assert (state.metadata, state.hard_state) == (b"b", HardState(2, 0, 1))


def test_an_index_written_again_replaces_all_that_followed() -> None:
    state = replay(entry(1), entry(2), entry(3), entry(2, term=2))
    assert state.entries == [entry(1), entry(2, term=2)]
    assert state.last_index == 2


def test_rewriting_the_first_index_in_a_later_term_replaces_all_entries() -> None:
    assert replay(entry(1), entry(2), entry(1, term=2)).entries == [entry(1, term=2)]


def test_a_snapshot_record_drops_the_entries_it_covers() -> None:
    state = replay(entry(1), entry(2), entry(3), Snapshot(2, 1))
    assert (state.snapshot, state.entries) == (Snapshot(2, 1), [entry(3)])


def test_an_older_snapshot_record_changes_nothing() -> None:
    state = replay(entry(1), entry(2), entry(3), Snapshot(2, 1), Snapshot(1, 1))
    assert (state.snapshot, state.entries) == (Snapshot(2, 1), [entry(3)])


def test_a_snapshot_record_with_a_conflicting_term_drops_all_entries() -> None:
    state = replay(entry(1), entry(2), entry(3), Snapshot(2, 5))
    assert (state.entries, state.last_index) == ([], 2)


def test_a_snapshot_record_beyond_the_log_drops_all_entries_and_later_ones_follow_it() -> None:
    state = replay(entry(1), Snapshot(10, 3), entry(11, term=3))
    assert state.entries == [entry(11, term=3)]
    assert replay(entry(1), Snapshot(2, 1)).entries == []


def test_a_log_that_starts_after_released_entries_needs_a_snapshot_record() -> None:
    assert replay(entry(5), entry(6), Snapshot(5, 1)).entries == [entry(6)]
    with pytest.raises(ReplayError, match=r"begin at index 5.*up to 0"):
        replay(entry(5), entry(6))


def test_a_snapshot_record_below_the_first_entry_is_superseded_by_a_later_record() -> None:
    """A release that a crash interrupted leaves marks older than the first entry."""
    state = replay(entry(5), Snapshot(3, 1), entry(6), entry(7), Snapshot(6, 1))
    assert (state.snapshot, state.entries) == (Snapshot(6, 1), [entry(7)])


def test_a_gap_between_entry_indexes_is_refused() -> None:
    with pytest.raises(ReplayError, match="entry 3 follows entry 1"):
        replay(entry(1), entry(3))


def test_replay_ignores_entries_at_or_below_the_snapshot_index() -> None:
    assert replay(Snapshot(3, 1), entry(3), entry(4)).entries == [entry(4)]
