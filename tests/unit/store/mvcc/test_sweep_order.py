"""A sweep removes records in the order of the file, and may be given up at any step."""

from itertools import islice
from random import Random

import pytest

from pykvd.store.mvcc import store as store_module
from tests.unit.store.mvcc.disk import Disk, put_alone, since

KEYS = [b"%d" % number for number in range(12)]


@pytest.fixture
def disk():
    """A compacted store whose keys were written in random order, and then deleted but for one."""
    made = Disk(recent_bytes=0)
    store = made.store
    for key in Random(1).sample(KEYS * 3, 3 * len(KEYS)):
        put_alone(store, key, b"old")
    store.begin()
    store.delete(*KEYS)
    store.end()
    put_alone(store, b"last", b"")
    store.compact(store.revision)
    made.commit()
    yield made
    made.remove()


def test_a_compaction_removes_the_oldest_records_first(disk):
    stored, removed = [each for each, _ in since(disk.backend, 0, 100)], []
    for _ in disk.store.sweep(2, records=lambda: 5):
        disk.commit()
        left = [each for each, _ in since(disk.backend, 0, 100)]
        assert left == stored[-len(left) :]
        removed.append(len(stored) - len(left))
    assert set(removed) == set(range(0, len(stored), 5))


@pytest.mark.parametrize("steps", [1, 4, 7, 10, 13])
@pytest.mark.parametrize("restarts", [False, True])
def test_records_left_by_an_interrupted_compaction_are_removed_by_the_next_compaction_run(
    disk, steps, restarts
):
    list(islice(disk.store.sweep(2, records=lambda: 5), steps))
    if restarts:
        disk.commit()
        disk.close()
        disk.open()
    assert list(disk.store.index.live) == [b"last"]
    list(disk.store.sweep(2))
    disk.commit()
    assert len(since(disk.backend, 0, 100)) == 1


def test_a_compaction_restarted_after_every_step_still_makes_progress_removing_records(disk):
    for _ in range(3):
        next(disk.store.sweep(1))
    assert disk.store.compacted_records == 2 * 4


def test_a_large_compaction_starts_freeing_records_without_first_scanning_all_keys(disk):
    for number in 2 * [*range(2 * store_module.SORTED_STEPS)]:
        put_alone(disk.store, b"more/%d" % number, b"")
    disk.store.compact(disk.store.revision)
    assert any(disk.store.compacted_records and disk.store.index.past for _ in disk.store.sweep(1))
