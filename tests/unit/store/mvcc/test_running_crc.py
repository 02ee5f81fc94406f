"""The running checksum: the same however its records were cut into commits, compacted, reopened."""

from hypothesis import given
from hypothesis import strategies as st

from pykvd.store.mvcc.integrity.running_crc import REMEMBERED, STEP, Digest
from pykvd.store.mvcc.record import MAIN_SHIFT
from tests.unit.store.mvcc.disk import Disk


def stream(count: int, start: int = 2) -> tuple[list[int], list[bytes]]:
    """One record a revision."""
    revisions = range(start, start + count)
    return [each << MAIN_SHIFT for each in revisions], [b"%d" % each for each in revisions]


@given(st.lists(st.integers(1, 3 * STEP), min_size=1, max_size=4))
def test_the_running_checksum_does_not_depend_on_commit_boundaries(sizes: list[int]) -> None:
    ids, records = stream(sum(sizes))
    whole, pieces = Digest(), Digest()
    whole.extend(ids, records)
    start = 0
    for size in sizes:
        pieces.extend(ids[start : start + size], records[start : start + size])
        pieces = pieces if size % 2 else _reopened(pieces)
        start += size
    assert pieces.newest == whole.newest
    known = [mark for mark in whole.checkpoints if pieces.at(mark.revision) is not None]
    assert known
    assert all(pieces.at(mark.revision) == mark.crc for mark in known)


def _reopened(digest: Digest) -> Digest:
    again = Digest.decode(digest.encode())
    assert (again.origin, again.newest) == (digest.origin, digest.newest)
    return again


@given(st.integers(0, 2 * STEP - 1))
def test_changing_a_record_changes_the_stores_running_checksum_at_all_later_revisions(
    position: int,
) -> None:
    ids, records = stream(2 * STEP)
    right, wrong = Digest(), Digest()
    right.extend(ids, records)
    wrong.extend(ids, [*records[:position], b"?", *records[position + 1 :]])
    for mark in right.checkpoints:
        assert (wrong.at(mark.revision) == mark.crc) is (
            mark.revision < ids[position] >> MAIN_SHIFT
        )


def test_the_stores_running_checksum_keeps_only_a_bounded_number_of_recent_checkpoints() -> None:
    digest = Digest()
    for block in range(REMEMBERED + 3):
        ids, records = stream(STEP, 2 + block * STEP)
        digest.extend(ids, records)
    assert digest.at(STEP - 1) is None
    assert digest.at((REMEMBERED + 2) * STEP + STEP - 1) is not None
    assert len(digest._checkpoints) == REMEMBERED


def test_records_compacted_before_their_commit_still_count_in_the_checksum() -> None:
    eager, lazy = Disk(), Disk()
    try:
        for disk in (eager, lazy):
            for number in range(4):
                disk.store.begin()
                disk.store.put(b"k", b"%d" % number, 0)
                disk.store.end()
                if disk is eager:
                    disk.commit()
            disk.store.compact(5)
            assert list(disk.store.sweep(100)) == []
            disk.commit()
        assert eager.backend.digest.newest == lazy.backend.digest.newest
        assert [*lazy.backend.scan(0, 1 << 95)] == [*eager.backend.scan(0, 1 << 95)]
        assert len([*lazy.backend.scan(0, 1 << 95)]) == 1
        newest = lazy.backend.digest.newest
        lazy.close()
        lazy.open()
        assert lazy.backend.digest.newest == newest
    finally:
        eager.remove()
        lazy.remove()


def test_a_commit_across_skipped_revisions_costs_no_step_for_them():
    revisions = [5, STEP + 5, 3 * 10**12, 3 * 10**12 + 2 * STEP]
    ids = [revision << MAIN_SHIFT for revision in revisions]
    records = [b"%d" % revision for revision in revisions]
    together, apart = Digest(), Digest()
    together.extend(ids, records)
    for record_id, record in zip(ids, records, strict=True):
        apart.extend([record_id], [record])
        if record_id == ids[1]:
            assert together.at(2 * STEP - 1) == apart.newest.crc
    assert together.newest == apart.newest
    assert len(together.checkpoints) == len(revisions)
