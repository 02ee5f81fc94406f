"""Many keys deleted at once, against the same keys deleted one after the other."""

from collections.abc import Callable, Iterator
from random import Random
from unittest.mock import patch

import pytest
from google_crc32c import value as crc32c

from pykvd.common.version import build
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.integrity.verify import check_file
from pykvd.store.mvcc.record import keys_of
from pykvd.store.mvcc.store import KeyEvent
from tests.harness.steps import count_steps
from tests.unit.store.mvcc.disk import Disk

KEYS = [b"%04d" % number for number in range(600)]
ALL = RangeRequest(key=b"\x00", range_end=b"\x00")


@pytest.fixture
def pair() -> Iterator[tuple[Disk, Disk]]:
    """Two stores of the same keys, some of them overwritten, some with a lease."""
    disks = Disk(), Disk()
    for disk in disks:
        for number, key in enumerate((*KEYS, *KEYS[::3])):
            disk.store.begin()
            disk.store.put(key, b"%d" % number, lease=number % 5)
            disk.store.end()
    yield disks
    for disk in disks:
        disk.remove()


def fields(event: KeyEvent) -> tuple[bytes, int, bytes]:
    """What an event says."""
    return event.key, event.record_id, event.framed


@pytest.mark.parametrize("count", [1, 5, 40, 599, 600])
def test_deleting_many_keys_at_once_equals_deleting_them_one_by_one(
    pair: tuple[Disk, Disk], count: int
) -> None:
    at_once, one_by_one = (disk.store for disk in pair)
    chosen = sorted(Random(count).sample(KEYS, count))
    before = at_once.revision
    leases = dict(at_once.lease_of)
    at_once.begin()
    one_by_one.begin()
    # Nothing comes between the sub-revisions, whatever was written before.
    at_once.put(b"new", b"", 0)
    one_by_one.put(b"new", b"", 0)
    held = at_once.delete(*chosen)
    assert held == [each for key in chosen for each in one_by_one.delete(key)]
    at_once.put(b"newer", b"", 0)
    one_by_one.put(b"newer", b"", 0)
    assert dict(held) == {key: leases[key] for key in chosen if key in leases}
    events = at_once.end()
    others = one_by_one.end()
    assert [fields(event) for event in events] == [fields(event) for event in others]
    assert [event.key for event in events] == [b"new", *chosen, b"newer"]
    assert at_once.lease_of == one_by_one.lease_of
    for revision in (before, at_once.revision):
        assert at_once.range(ALL, revision) == one_by_one.range(ALL, revision)
    left = [key for key in (*KEYS, b"new", b"newer") if key not in set(chosen)]
    assert list(at_once.index.keys(b"\x00", b"\x00")) == sorted(left)
    for disk in pair:
        disk.commit()
    stored = [list(disk.backend.scan(0, (1 << 96) - 1)) for disk in pair]
    assert stored[0] == stored[1]


@pytest.mark.skipif(build() == "compiled", reason="counts lines of Python")
def test_deleting_and_committing_thousands_of_keys_runs_few_python_lines_per_key(
    pair: tuple[Disk, Disk],
) -> None:
    disk = pair[0]
    store, keys = disk.store, [b"new/%04d" % number for number in range(3000)]
    store.begin()
    for key in keys:
        store.put(key, b"", 0)
    store.end()
    disk.commit()
    store.begin()
    assert count_steps(lambda: store.delete(*keys)) < 1.5 * len(keys)
    store.end()
    # The commit's job runs on this thread, where lines are counted.
    jobs: list[Callable[[], None]] = []
    with patch.object(disk.backend._jobs, "put", jobs.append):
        disk.backend.commit()
    assert count_steps(jobs[0]) < len(keys) / 2
    stored = list(disk.backend.scan(0, (1 << 96) - 1))
    assert keys_of([framed for _, framed in stored[-len(keys) :]]) == keys
    check_file(disk.backend.environment.path / "data.mdb")
    assert disk.backend.digest.newest.crc == crc32c(b"".join(framed for _, framed in stored))
