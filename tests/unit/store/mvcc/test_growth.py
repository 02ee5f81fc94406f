"""Twice the keys take twice the steps, whatever is asked of a Range."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc import key_runs
from tests.harness.steps import assert_linear, count_steps
from tests.unit.store.mvcc.churn import assert_memory_levels_off
from tests.unit.store.mvcc.disk import Disk, put_alone
from tests.unit.store.mvcc.requests import take_all

OPTIONS: dict[str, dict[str, Any]] = {
    "plain": {},
    "keys only": {"keys_only": True},
    "counted": {"count_only": True},
    "descending": {"sort_order": RangeRequest.DESCEND},
    "by value": {"sort_target": RangeRequest.VALUE, "sort_order": RangeRequest.DESCEND},
    "filtered": {"min_mod_revision": 3},
}


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.remove()


def fill(disk: Disk, size: int) -> int:
    """Write `size` keys twice, delete every third; returns the revision before the deletion."""
    store = disk.store
    names = [b"%06d" % number for number in range(size)]
    for _ in range(2):
        store.begin()
        for name in names:
            store.put(name, b"v", 0)
        store.end()
    revision = store.revision
    store.begin()
    store.delete(*names[::3])
    store.end()
    return revision


@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
def test_a_range_at_any_revision_takes_linear_time(disk: Disk, options: dict[str, Any]) -> None:
    """As Range and RangeStream read them."""
    disk.store.step = 100

    def work(back: int) -> Callable[[int], Callable[[], object]]:
        def prepared(size: int) -> Callable[[], object]:
            disk.store.index.__init__()
            revision = fill(disk, size) + back
            request = RangeRequest(key=b"\0", range_end=b"\0", **options)
            return lambda: take_all(disk.store.steps(request, revision))

        return prepared

    for back in (0, 1):
        assert_linear(work(back), 1000)


def test_a_compaction_takes_time_linear_in_its_keys(disk: Disk) -> None:
    def prepared(size: int) -> Callable[[], object]:
        disk.store.index.__init__()
        revision = fill(disk, size) + 1

        def compact() -> None:
            disk.store.compact(revision)
            for _ in disk.store.sweep(100):
                pass
            assert len(disk.store.index.past) == size // 3 + 1

        return compact

    assert_linear(prepared, 1000)


def test_the_cost_of_a_limited_range_does_not_grow_with_the_store(disk: Disk) -> None:
    def steps(size: int) -> int:
        disk.store.index.__init__()
        fill(disk, size)
        request = RangeRequest(key=b"\0", range_end=b"\0", limit=10)
        return count_steps(lambda: disk.store.range(request))

    assert steps(4000) < 1.5 * steps(1000)


def test_the_cost_of_a_limited_range_at_an_old_revision_does_not_grow_with_the_store(
    disk: Disk,
) -> None:
    def steps(size: int) -> int:
        disk.store.index.__init__()
        fill(disk, size)
        revision = disk.store.revision
        for number in range(20):
            put_alone(disk.store, b"%06d+" % number, b"new")
        request = RangeRequest(key=b"000100", range_end=b"\0", limit=10)
        return count_steps(lambda: disk.store.range(request, revision))

    assert steps(4000) < 1.5 * steps(1000)


def test_repeating_a_keys_only_range_after_few_changes_is_much_cheaper_than_the_first(
    disk: Disk,
) -> None:
    """Also where keys came or went at the beginning, which moves all others."""
    store = disk.store
    request = RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)

    def steps() -> int:
        return count_steps(lambda: take_all(store.steps(request, store.revision)))

    store.step = 100
    fill(disk, 3000)
    whole = steps()
    changes: tuple[Callable[[], object], ...] = (
        lambda: None,
        lambda: put_alone(store, b"000001", b"new"),
        lambda: put_alone(store, b"0000001", b"more"),
        lambda: (store.begin(), store.delete(b"000001", b"0000001"), store.end()),
    )
    for change in changes:
        change()
        assert steps() < whole / 5


def test_the_cache_for_keys_only_ranges_stays_within_its_memory_limit(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_runs, "KEPT_BYTES", 20_000)
    store = disk.store
    store.step = 100
    fill(disk, 3000)
    for first in range(0, 2000, 7):
        request = RangeRequest(key=b"%06d" % first, range_end=b"\0", keys_only=True)
        take_all(store.steps(request, store.revision))
        assert store.key_runs.kept_bytes <= 20_000


def test_memory_levels_off_while_keys_come_and_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pykvd.store.mvcc.index.CHURN_KEPT", 5000)
    assert_memory_levels_off(5000)
