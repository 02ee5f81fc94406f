"""Loading a store at a start: the index is the one that was built by the changes."""

from collections.abc import Callable, Iterator

import pytest

from pykvd.store.mvcc import loading as module
from tests.harness.steps import assert_linear
from tests.unit.store.mvcc.disk import Disk, put_alone


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.remove()


def reopened(disk: Disk) -> None:
    disk.commit()
    disk.close()
    disk.open()


@pytest.mark.parametrize("together", [1, 3, 1000])
def test_loading_rebuilds_the_same_index_and_lease_attachments(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, together: int
) -> None:
    """Keys of all sizes: new, changed, leased, deleted, made again; in slices of any length."""
    monkeypatch.setattr(module, "CHECKED_TOGETHER", together)
    store = disk.store
    keys = [b"%d-" % size + b"k" * size for size in (0, 1, 110, 125, 126, 130, 16_400)]
    for size in (0, 100, 127, 20_000):
        for key in keys:
            put_alone(store, key + b"%d" % size, b"v" * size)
    for lease in (7, 0, 1 << 40):
        store.begin()
        store.put(keys[0] + b"0", b"", lease)
        store.put(keys[1] + b"0", b"", lease)
        store.put(keys[6] + b"0", b"", lease)
        store.end()
        store.begin()
        store.delete(keys[1] + b"0", keys[2] + b"0")
        store.put(keys[2] + b"0", b"again", 0)
        store.end()
    before = store.index.live, store.index.past, store.lease_of, store.revision
    reopened(disk)
    store = disk.store
    assert (store.index.live, store.index.past, store.lease_of, store.revision) == before


@pytest.mark.parametrize("versions", [1, 2])
def test_loading_the_store_takes_linear_time(disk: Disk, versions: int) -> None:
    """New ones, and ones that were overwritten."""

    def prepared(size: int) -> Callable[[], object]:
        for number in range(len(disk.store.index.live), size):
            for _ in range(versions):
                put_alone(disk.store, b"%06d" % number, b"v")
        disk.commit()
        return disk.store.load

    assert_linear(prepared, 2000)
