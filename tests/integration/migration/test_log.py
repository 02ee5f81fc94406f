"""etcd's log: which entries are behind the database, and what a crash or damage does to it."""

from pathlib import Path

import pytest

from pykvd.pb.etcd_files_pb2 import HardState, Metadata, Record, Snapshot
from pykvd.store.etcdfiles.log import LogError, read_tail
from tests.integration.migration.logs import encoded, entries, framed, write_log


def indexes(directory: Path, index: int) -> list[int]:
    return [entry.index for entry in read_tail(directory, index).entries]


def test_reading_etcds_wal_returns_the_entries_after_a_given_index(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 5), HardState(commit=4)]), (6, [*entries(6, 9)])])
    assert indexes(tmp_path, 0) == list(range(1, 10))
    assert indexes(tmp_path, 7) == [8, 9]
    assert indexes(tmp_path, 9) == indexes(tmp_path, 12) == []
    assert read_tail(tmp_path, 3).commit == 4


def test_entries_of_a_new_leader_replace_conflicting_wal_entries(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 6), *entries(4, 5, term=2)])])
    found = read_tail(tmp_path, 2).entries
    assert [(entry.index, entry.term) for entry in found] == [(3, 1), (4, 2), (5, 2)]


def test_reading_etcds_wal_skips_the_entries_before_a_received_snapshot(tmp_path: Path) -> None:
    records = [*entries(1, 5), Snapshot(index=3, term=1), Snapshot(index=40), *entries(41, 42)]
    write_log(tmp_path, [(0, records)])
    assert read_tail(tmp_path, 2).start == 40
    assert indexes(tmp_path, 2) == indexes(tmp_path, 40) == [41, 42]


@pytest.mark.parametrize("database", [4, 5, 6])
def test_reading_etcds_wal_omits_an_old_terms_tail_even_if_the_newer_entries_are_applied(
    tmp_path: Path, database: int
) -> None:
    write_log(tmp_path, [(0, [*entries(1, 40), *entries(4, 6, term=2)])])
    assert indexes(tmp_path, database) == list(range(database + 1, 7))


@pytest.mark.parametrize("database", [3, 20, 22])
def test_reading_etcds_wal_drops_old_entries_beyond_a_later_received_snapshots_index(
    tmp_path: Path, database: int
) -> None:
    received = [Snapshot(index=20, term=2), HardState(term=2, commit=20)]
    write_log(tmp_path, [(0, [*entries(1, 40), HardState(term=1, commit=3), *received])])
    tail = read_tail(tmp_path, database)
    assert (tail.start, tail.entries) == (max(database, 20), [])


def test_a_local_snapshot_record_discards_no_wal_entries(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 9), HardState(commit=6), Snapshot(index=5, term=1)])])
    assert indexes(tmp_path, 4) == [5, 6, 7, 8, 9]
    assert indexes(tmp_path, 6) == [7, 8, 9]


@pytest.mark.parametrize("index", [8, 40])
def test_an_uncommitted_snapshot_record_in_etcds_wal_is_ignored(tmp_path: Path, index: int) -> None:
    """The member was killed between the two records; later it got entries instead."""
    crashed = [*entries(1, 9), HardState(commit=4), Snapshot(index=index, term=2)]
    write_log(tmp_path, [(0, crashed)])
    assert indexes(tmp_path, 2) == [3, 4]
    write_log(tmp_path, [(0, [*crashed, *entries(5, 41, term=2), HardState(commit=41)])])
    assert indexes(tmp_path, 2) == list(range(3, 42))


def test_a_wal_with_gaps_missing_commits_or_unknown_records_is_refused(tmp_path: Path) -> None:
    logs = {
        "entry 7 follows entry 5": [*entries(1, 5), *entries(7, 7)],
        "entry 9 is committed, but the log ends with entry 5": [
            *entries(1, 5),
            HardState(commit=9),
        ],
        "it belongs to another member": [Metadata(member_id=1), Metadata(member_id=2)],
    }
    for text, records in logs.items():
        write_log(tmp_path, [(0, records)])
        with pytest.raises(LogError, match=text):
            read_tail(tmp_path, 2)
    (path,) = tmp_path.iterdir()
    path.write_bytes(encoded([])[0] + framed(Record(type=9)))
    with pytest.raises(LogError, match="a record has the unknown type 9"):
        read_tail(tmp_path, 2)


def test_an_empty_last_wal_file_is_tolerated_and_earlier_entries_are_read(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 5)]), (6, [])])
    max(tmp_path.iterdir()).write_bytes(b"")
    assert indexes(tmp_path, 3) == [4, 5]


def test_a_missing_wal_file_is_an_error_only_if_its_entries_are_needed(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 5)]), (6, [*entries(6, 9)]), (10, [*entries(10, 11)])])
    first, second, _ = sorted(tmp_path.iterdir())
    first.unlink()
    assert indexes(tmp_path, 6) == [7, 8, 9, 10, 11]
    with pytest.raises(LogError, match=r"begins with entry 6, but the database is at entry 4$"):
        read_tail(tmp_path, 4)
    write_log(tmp_path, [(0, [*entries(1, 5)])])
    second.unlink()
    with pytest.raises(LogError, match="lacks a file between"):
        read_tail(tmp_path, 4)


@pytest.mark.parametrize("left", [3, 700, 1500])
def test_a_wal_record_torn_by_a_crash_is_ignored(tmp_path: Path, left: int) -> None:
    """Whole sectors were not written, or the file ends."""
    write_log(tmp_path, [(0, [*entries(1, 5, size=3000)])])
    (path,) = tmp_path.iterdir()
    content = path.read_bytes()
    start = content.index(b"5" * 3000) - 20
    for rest in (b"", bytes(8000)):
        path.write_bytes(content[: start + left] + rest)
        assert indexes(tmp_path, 2) == [3, 4]


def test_a_corrupt_wal_record_is_reported_with_file_and_offset(tmp_path: Path) -> None:
    write_log(tmp_path, [(0, [*entries(1, 5)])])
    (path,) = tmp_path.iterdir()
    content = bytearray(path.read_bytes())
    content[content.index(b"3" * 200) + 50] ^= 1
    path.write_bytes(content)
    with pytest.raises(LogError, match=rf"^{path} at byte \d+: a record is corrupt$"):
        read_tail(tmp_path, 0)
