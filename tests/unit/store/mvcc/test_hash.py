"""HashKV: figures of a real etcd, and edges; the store's machine compares random histories."""

import tracemalloc
from collections.abc import Iterator

import pytest

from pykvd.store.mvcc import hash as hashing
from pykvd.store.mvcc.hash import hash_all, hash_kv, hash_loaded
from tests.unit.store.mvcc.disk import Disk, hash_after_loading
from tests.unit.store.mvcc.model import Model

#: CRC-32C of the bucket name alone, as etcd answers for a store without records.
NO_RECORDS = 1084519789


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.remove()


def kv_hash(disk: Disk, revision: int, compacted: int = -1) -> int:
    return disk.run(disk.backend.read(lambda env: hash_kv(env, revision, compacted)))


def test_hash_kv_of_an_empty_store_is_the_hash_of_the_bucket_name_alone(disk: Disk) -> None:
    assert kv_hash(disk, 1) == NO_RECORDS


@pytest.mark.parametrize("revision", [-1, -2, -(1 << 63)])
def test_a_negative_revision_hashes_no_records(disk: Disk, revision: int) -> None:
    disk.store.begin()
    disk.store.put(b"k", b"v", 0)
    disk.store.end()
    disk.commit()
    assert kv_hash(disk, revision) == NO_RECORDS


def test_the_hash_changes_with_value_and_lease_and_matches_the_model(disk: Disk) -> None:
    model = Model()
    seen = {kv_hash(disk, 1)}
    for key, value, lease in ((b"k", b"v", 0), (b"k", b"w", 0), (b"l", b"", 5)):
        disk.store.begin()
        disk.store.put(key, value, lease)
        disk.store.end()
        model.put(key, value, lease)
        model.end()
        disk.commit()
        number = kv_hash(disk, disk.store.revision)
        assert number == model.hash_kv(model.revision)
        assert kv_hash(disk, disk.store.revision + 1) == number
        seen.add(number)
    assert len(seen) == 4


def test_hash_kv_excludes_a_tombstone_kept_at_the_compaction_revision(disk: Disk) -> None:
    """Not even where it keeps nothing else, and all other records would count."""
    store, model = disk.store, Model()
    store.begin()
    store.put(b"k", b"v", 0)
    model.put(b"k", b"v", 0)
    store.end()
    model.end()
    store.begin()
    store.delete(b"k")
    model.delete(b"k")
    store.end()
    model.end()
    store.compact(3)
    model.compacted = 3
    for _ in store.sweep(10):
        pass
    disk.commit()
    number = kv_hash(disk, 3, 3)
    assert number == model.hash_kv(3) == NO_RECORDS


@pytest.mark.parametrize(
    ("history", "compacted"),
    [(["+k -k +k +l"], 2), (["+k", "+k", "-k"], 3), (["+k", "+k", "-k"], 4)],
    ids=["made again at the compaction", "no key is left after it", "nor at it"],
)
@pytest.mark.parametrize("slots", [1, 1 << 20], ids=["all keys collide", "none collide"])
def test_hash_kv_is_the_same_before_and_after_compacted_records_are_physically_removed(
    disk: Disk, history, compacted, slots, monkeypatch
) -> None:
    monkeypatch.setattr(hashing, "_FILTER_SLOTS", slots)
    store, model = disk.store, Model()
    for revision in history:
        store.begin()
        for each in (store, model):
            for sign, key in revision.split():
                each.put(key.encode(), b"v", 0) if sign == "+" else each.delete(key.encode())
            each.end()
    store.compact(compacted)
    model.compacted = compacted
    disk.commit()
    before = kv_hash(disk, store.revision, compacted)
    assert hash_after_loading(disk, store.revision, compacted) == before
    list(store.sweep(10))
    disk.commit()
    assert hash_after_loading(disk, store.revision, compacted) == before
    assert before == kv_hash(disk, store.revision, compacted) == model.hash_kv(store.revision)


def test_hashing_a_compacted_store_keeps_no_copy_of_its_keys(disk: Disk) -> None:
    store = disk.store
    store.begin()
    for number in range(20_000):
        store.put(b"%01000d" % number, b"", 0)
    store.end()
    store.compact(2)
    disk.commit()

    def peak_megabytes(compute):
        tracemalloc.start()
        try:
            compute()
            return tracemalloc.get_traced_memory()[1] / 1e6
        finally:
            tracemalloc.stop()

    # The keys have 20 MB, and the filter that finds repeated ones has 8.
    file = disk.backend.environment
    assert peak_megabytes(lambda: hash_kv(file, 2, 2)) < 12
    assert peak_megabytes(lambda: hash_loaded(file, store.index, 2, 2)) < 3


def test_the_whole_store_hash_changes_when_the_alarm_table_changes(disk: Disk) -> None:
    disk.backend.set("alarm", b"x", None)
    disk.commit()  # the first commit also writes the checksum
    before = disk.run(disk.backend.read(hash_all))
    disk.backend.set("alarm", b"x", b"")
    disk.commit()
    middle = disk.run(disk.backend.read(hash_all))
    disk.backend.set("alarm", b"x", None)
    disk.commit()
    assert middle != before == disk.run(disk.backend.read(hash_all))
