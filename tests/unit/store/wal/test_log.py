"""Segments: made, cut, found again, released, refused."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from pykvd.store.wal import (
    EntryRecord,
    HardState,
    Snapshot,
    Wal,
    WalDamaged,
    WalDiskFull,
    WalExists,
    WalFailed,
    WalNotFound,
)
from pykvd.store.wal.log import EXTENT_BYTES
from pykvd.store.wal.segment import SegmentReader
from tests.harness.memory_filesystem import MemoryFileSystem
from tests.unit.store.wal.support import DIRECTORY, create, entries

if TYPE_CHECKING:
    from pathlib import Path

SMALL = 1000


def filled(files: MemoryFileSystem, count: int = 60) -> Wal:
    """A log of several small segments."""
    wal = create(files, segment_bytes=SMALL)
    for index in range(1, count + 1):
        wal.append([*entries(index, index, size=100), HardState(1, 7, index - 1)])
        wal.sync()
    return wal


def names(files: MemoryFileSystem) -> list[str]:
    """The log's files, oldest first."""
    return sorted(files.list_dir(DIRECTORY))


def test_a_wal_in_a_real_directory_reopens_with_its_state_and_entries(tmp_path: Path) -> None:
    directory = tmp_path / "member" / "wal"
    assert not Wal.exists(directory)
    with pytest.raises(WalNotFound):
        Wal.open(directory)
    wal = Wal.create(directory, b"meta", segment_bytes=SMALL)
    assert Wal.exists(directory)
    for index in range(1, 31):
        wal.append([*entries(index, index, size=100)])
        wal.commit([HardState(2, 3, index)])
    wal.append([Snapshot(10, 1)])
    wal.release(10)
    wal.close()
    wal.close()

    wal, state = Wal.open(directory, segment_bytes=SMALL)
    assert state.torn is None
    assert state.metadata == b"meta"
    assert state.hard_state == HardState(2, 3, 30)
    assert [entry.index for entry in state.entries] == list(range(11, 31))
    wal.close()


def test_creating_a_wal_where_one_exists_raises_wal_exists(tmp_path: Path) -> None:
    Wal.create(tmp_path, b"").close()
    with pytest.raises(WalExists):
        Wal.create(tmp_path, b"")


def test_segment_names_contain_the_sequence_number_and_first_index() -> None:
    files = MemoryFileSystem()
    filled(files)
    first, second, *_ = names(files)
    assert first == "0000000000000000-0000000000000001.wal"
    assert second == "0000000000000001-0000000000000007.wal"


def test_a_new_segment_repeats_the_metadata_and_hard_state() -> None:
    files = MemoryFileSystem()
    wal = filled(files)
    before = names(files)
    wal.append([Snapshot(50, 1)])
    wal.append(entries(61, 75, size=100))
    wal.append(entries(76, 76))
    wal.sync()
    wal.release(60)
    last = names(files)
    assert last[0] > before[0], "something was released"
    _, state = Wal.open(DIRECTORY, filesystem=files)
    assert (state.metadata, state.hard_state) == (b"member 1", HardState(1, 7, 59))
    assert (state.snapshot, state.entries[0].index, state.last_index) == (Snapshot(50, 1), 51, 76)


def test_requiring_a_newer_wal_format_starts_a_new_segment_in_that_format() -> None:
    files = MemoryFileSystem()
    wal = create(files)
    wal.require_format(2)
    for index in (1, 2):
        wal.commit(entries(index, index))
    heads = [SegmentReader(files.content(DIRECTORY / name)).read_head() for name in names(files)]
    assert [(head.format, head.first_index) for head in heads] == [(1, 1), (2, 1)]


def test_a_commit_after_an_append_syncs_the_whole_file(monkeypatch: pytest.MonkeyPatch) -> None:
    """RWF_DSYNC covers only the bytes of its own write (pwritev2(2))."""
    files = MemoryFileSystem()
    wal = create(files)
    pwritev = files.pwritev
    monkeypatch.setattr(files, "pwritev", lambda *arguments, **_: pwritev(*arguments))
    monkeypatch.setattr(files, "fdatasync", Mock())
    wal.append(entries(1, 1))
    wal.commit(entries(2, 2))
    files.fdatasync.assert_called_once()


def test_release_deletes_only_segments_wholly_before_the_index() -> None:
    files = MemoryFileSystem()
    wal = filled(files)
    before = names(files)
    wal.release(60)
    assert names(files) == before, "nothing is released without a mark"
    wal.append([Snapshot(60, 1)])
    wal.release(6)
    assert names(files) == before, "the entry at the index stays"
    wal.release(7)
    assert names(files) == before[1:]
    wal.release(10**6)
    assert names(files) == before[-1:], "the last one is in use"


def test_releasing_entries_of_a_reopened_wal_deletes_its_oldest_segment() -> None:
    files = MemoryFileSystem()
    wal = filled(files)
    wal.append([Snapshot(60, 1)])
    wal.close()
    before = names(files)
    wal, _ = Wal.open(DIRECTORY, segment_bytes=SMALL, filesystem=files)
    wal.release(7)
    assert names(files) == before[1:]


def test_release_keeps_a_segment_if_the_log_was_later_overwritten_from_a_lower_index() -> None:
    files = MemoryFileSystem()
    wal = create(files, segment_bytes=SMALL)
    wal.append(entries(1, 20, size=60))
    wal.append([*entries(3, 4, term=2), Snapshot(4, 2)])
    assert len(names(files)) == 2
    wal.release(20)
    assert len(names(files)) == 2


def test_the_snapshot_record_of_an_installed_snapshot_outlives_its_segment() -> None:
    """The mark lies beyond all entries, so that nothing but the next head keeps it."""
    files = MemoryFileSystem()
    wal = create(files, segment_bytes=SMALL)
    wal.append([*entries(1, 20), Snapshot(1000, 4)])
    for index in range(1001, 1021):
        wal.append(entries(index, index, term=4, size=100))
    wal.release(1000)
    assert names(files)[0] == f"{1:016x}-{1001:016x}.wal"
    state = Wal.open(DIRECTORY, filesystem=files)[1]
    assert (state.snapshot, state.entries[0].index) == (Snapshot(1000, 4), 1001)


def test_a_snapshot_record_beyond_all_entries_does_not_release_the_segment_in_use() -> None:
    files = MemoryFileSystem()
    wal = create(files)
    wal.append([*entries(1, 2), Snapshot(1000, 4)])
    wal.release(1000)
    wal.commit(entries(1001, 1001, term=4))
    assert Wal.exists(DIRECTORY, files)
    assert Wal.open(DIRECTORY, filesystem=files)[1].last_index == 1001


def test_a_missing_segment_is_damage() -> None:
    files = MemoryFileSystem()
    filled(files)
    missing = names(files)[2]
    files.unlink(DIRECTORY / missing)
    with pytest.raises(WalDamaged, match=r"segment 0+2 before it is missing"):
        Wal.open(DIRECTORY, filesystem=files)


def test_missing_first_segments_without_a_snapshot_record_are_damage() -> None:
    files = MemoryFileSystem()
    filled(files)
    files.unlink(DIRECTORY / names(files)[0])
    with pytest.raises(WalDamaged, match="entries begin at index 7"):
        Wal.open(DIRECTORY, filesystem=files)


def test_an_earlier_segment_with_a_lost_end_is_damage() -> None:
    """Records at the end of a segment that are gone, and not the ones behind them."""
    files = MemoryFileSystem()
    filled(files)
    path = DIRECTORY / names(files)[1]
    content = files.content(path)
    last = content.rindex(b"\xd7WL") - 5
    files.replace_content(path, content[:last] + bytes(len(content) - last))
    with pytest.raises(WalDamaged, match="does not continue the segment before it") as caught:
        Wal.open(DIRECTORY, filesystem=files)
    assert caught.value.file == DIRECTORY / names(files)[2]


def test_a_bit_flip_at_the_end_of_an_older_segment_is_reported_as_damage_with_its_offset() -> None:
    files = MemoryFileSystem()
    filled(files)
    path = DIRECTORY / names(files)[1]
    content = bytearray(files.content(path))
    last = content.rindex(b"\xd7WL") - 5
    content[last + 30] ^= 1
    files.replace_content(path, bytes(content))
    with pytest.raises(WalDamaged, match="checksum") as caught:
        Wal.open(DIRECTORY, filesystem=files)
    assert (caught.value.file, caught.value.offset) == (path, last)


def test_a_renamed_segment_is_damage() -> None:
    files = MemoryFileSystem()
    create(files)
    (name,) = names(files)
    files.rename(DIRECTORY / name, DIRECTORY / "0000000000000001-0000000000000001.wal")
    with pytest.raises(WalDamaged, match="does not match its name"):
        Wal.open(DIRECTORY, filesystem=files)


def test_a_half_made_segment_is_removed() -> None:
    files = MemoryFileSystem()
    create(files)
    files.open(DIRECTORY / "0000000000000001-0000000000000001.tmp", create=True)
    Wal.open(DIRECTORY, filesystem=files)
    assert names(files) == ["0000000000000000-0000000000000001.wal"]


def test_a_batch_larger_than_an_extent_and_than_iov_max_is_written_whole() -> None:
    files = MemoryFileSystem()
    wal = create(files, segment_bytes=1 << 24)
    batch = entries(1, 3000, size=1000)
    wal.append(batch)
    wal.sync()
    assert EXTENT_BYTES < 3000 * 1000
    assert Wal.open(DIRECTORY, filesystem=files)[1].entries == batch


def test_large_wal_batches_are_written_to_disk_without_writing_any_byte_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    files = MemoryFileSystem()
    wal = create(files, segment_bytes=1 << 24)
    written, pwritev = [], files.pwritev

    def counting(*arguments, **options):
        written.append(pwritev(*arguments, **options))
        return written[-1]

    monkeypatch.setattr(files, "pwritev", counting)
    for first in range(1, 400, 20):
        wal.commit(entries(first, first + 19, size=10_000))
    assert sum(written) == wal.written_bytes > 3 * EXTENT_BYTES
    wal.commit(entries(401, 401))
    assert Wal.open(DIRECTORY, filesystem=files)[1].last_index == 401


@pytest.mark.parametrize("operation", ["pwritev", "fdatasync"])
def test_after_an_io_error_every_wal_call_fails(operation: str) -> None:
    files = MemoryFileSystem()
    wal = create(files)
    wal.append(entries(1, 1))
    files.fail_next(operation)
    with pytest.raises(WalFailed, match="Input/output error"):
        wal.commit(entries(2, 2))
    for call in (wal.sync, lambda: wal.append([]), lambda: wal.commit([]), lambda: wal.release(1)):
        with pytest.raises(WalFailed, match="failed before"):
            call()
    wal.close()


def test_after_running_out_of_memory_in_a_write_the_wal_refuses_commits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    files = MemoryFileSystem()
    wal = create(files)
    wal.commit(entries(1, 1))
    with monkeypatch.context() as patch:
        patch.setattr(files, "pwritev", Mock(side_effect=MemoryError))
        with pytest.raises(WalFailed, match="out of memory"):
            wal.commit(entries(2, 2))
    with pytest.raises(WalFailed, match="failed before"):
        wal.commit(entries(3, 3))
    wal.close()
    assert Wal.open(DIRECTORY, filesystem=files)[1].last_index == 1


@pytest.mark.parametrize("operation", ["open", "pwritev", "fdatasync", "rename", "fsync_dir"])
def test_an_io_error_during_segment_rotation_fails_the_wal_but_keeps_synced_entries(
    operation: str,
) -> None:
    files = MemoryFileSystem()
    wal = create(files, segment_bytes=SMALL)
    wal.append(entries(1, 20, size=60))
    wal.sync()
    files.fail_next(operation)
    with pytest.raises(WalFailed):
        wal.append(entries(21, 21))
    with pytest.raises(WalFailed, match="failed before"):
        wal.sync()
    assert Wal.open(DIRECTORY, filesystem=files)[1].last_index == 20


def test_a_full_disk_raises_wal_disk_full_and_keeps_all_committed_entries() -> None:
    files = MemoryFileSystem(capacity_bytes=EXTENT_BYTES + 5000)
    wal = create(files, segment_bytes=1 << 24)
    done = 0
    for index in range(1, 900):
        wal.commit(entries(index, index, size=1000))
        done = index
    with pytest.raises(WalDiskFull, match="No space left on device"):
        wal.commit(entries(900, 1100, size=1000))
    with pytest.raises(WalFailed):
        wal.commit([])
    state = Wal.open(DIRECTORY, filesystem=files)[1]
    assert state.last_index == done


def test_the_file_size_limit_counts_as_a_full_disk() -> None:
    files = MemoryFileSystem()
    wal = create(files)
    files.fail_next("pwritev", errno.EFBIG)
    with pytest.raises(WalDiskFull):
        wal.append(entries(1, 1))


def test_a_wal_with_sync_off_never_calls_fdatasync() -> None:
    files = MemoryFileSystem()
    files.fail_next("fdatasync")
    wal = Wal.create(DIRECTORY, b"", sync=False, filesystem=files)
    wal.commit([EntryRecord(1, 1, 0, b"")])
    wal.close()


@pytest.mark.parametrize("size", [0, 1 << 31])
def test_an_out_of_range_segment_size_raises_value_error(size: int) -> None:
    with pytest.raises(ValueError, match="segment_bytes"):
        Wal.create(DIRECTORY, b"", segment_bytes=size, filesystem=MemoryFileSystem())
