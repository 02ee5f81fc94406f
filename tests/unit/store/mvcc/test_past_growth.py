"""A read of an old revision costs what it returns, whatever has happened to other keys."""

from functools import partial
from itertools import zip_longest

import pytest

from pykvd.common.version import build
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.past_counts import KEPT_BYTES
from pykvd.store.mvcc.record_parsing import parse
from tests.harness.steps import count_steps
from tests.unit.store.mvcc.churn import bytes_of
from tests.unit.store.mvcc.disk import Disk, put_alone
from tests.unit.store.mvcc.requests import take_all

SIZE, FACTOR = 500, 4


def create(store, prefix, count):
    store.begin()
    for number in range(count):
        store.put(b"%b%06d" % (prefix, number), b"v", 0)
    store.end()
    return store.revision


def delete(store, prefix):
    store.begin()
    store.delete(*store.index.keys(prefix, prefix + b"\xff"))
    store.end()


def growth(prepare):
    """By what factor the steps grow from SIZE keys to FACTOR times as many."""
    if build() == "compiled":
        pytest.skip("counts lines of Python")
    steps = []
    for size in (SIZE, FACTOR * SIZE):
        disk = Disk()
        try:
            disk.store.step = 50
            steps.append(count_steps(prepare(disk, size)))
        finally:
            disk.remove()
    return steps[1] / steps[0]


def of_prefix(**options):
    return RangeRequest(key=b"p/", range_end=b"p0", **options)


def pages(store, revision, size, way):
    """Read the prefix; yields after each page."""
    request = of_prefix(limit=20, sort_order="DESCEND" if way == "backwards" else "NONE")
    while (found := store.range(request, revision)).more:
        assert found.count == size
        last = parse(found.kvs[-1]).key
        if way == "backwards":
            request.range_end = last
        else:
            request.key = last if way == "overlapping" else last + b"\0"
        size -= len(found.kvs) - (way == "overlapping")
        yield
    assert len(found.kvs) == size


@pytest.mark.parametrize("way", ["forwards", "backwards", "overlapping"])
@pytest.mark.parametrize("event", ["deletion", "writes elsewhere", "restart"])
def test_paging_through_an_old_revision_takes_linear_time(event, way):
    def prepare(disk, size):
        revision = create(disk.store, b"p/", size)
        if event == "deletion":
            delete(disk.store, b"p/")
        else:
            create(disk.store, b"elsewhere/", size // 2)
        if event == "restart":
            disk.commit()
            disk.store.load()
        return lambda: list(pages(disk.store, revision, size, way))

    assert growth(prepare) < 1.2 * FACTOR


def test_interleaved_paging_of_old_revisions_by_several_clients_takes_linear_time():
    def prepare(disk, size):
        sizes = {create(disk.store, b"p/", each): each for each in (size // 2, size)}
        delete(disk.store, b"p/")
        ways = "forwards", "backwards", "overlapping"
        clients = [pages(disk.store, *each, way) for each in sizes.items() for way in ways]
        return lambda: list(zip_longest(*clients))

    assert growth(prepare) < 1.2 * FACTOR


def test_the_cost_of_an_old_revision_range_does_not_grow_with_writes_to_other_prefixes():
    def prepare(disk, size):
        disk.store.step = FACTOR * SIZE
        revision = create(disk.store, b"p/", 10)
        create(disk.store, b"elsewhere/", size)
        return partial(disk.store.range, of_prefix(), revision)

    assert growth(prepare) < 1.2


@pytest.mark.parametrize("jobs", [0, 5])
@pytest.mark.parametrize("is_writing", [False, True])
@pytest.mark.parametrize(
    "options",
    [{}, {"sort_order": "DESCEND"}, {"sort_order": "ASCEND", "sort_target": "MOD"}],
    ids=["first", "last", "oldest"],
)
def test_the_cost_of_reading_a_prefixs_first_key_does_not_grow_with_deleted_keys(
    jobs, is_writing, options
):
    def prepare(disk, size):
        store = disk.store
        for prefix in (b"p/a", b"p/z"):
            create(store, prefix, size)
            delete(store, prefix)
        revision = create(store, b"p/m", jobs)
        delete(store, b"p/m000000")
        store.begin()
        for number in range(100):
            store.put(b"elsewhere/%d" % number, b"v", 0)
        if not is_writing:
            store.end()

        def read():
            found = store.range(of_prefix(limit=1, **options), revision)
            assert (found.count, len(found.kvs)) == (jobs, min(jobs, 1))

        return read

    assert growth(prepare) < 1.2


@pytest.fixture
def store():
    disk = Disk()
    yield disk.store
    disk.remove()


def test_a_limit_1_range_at_an_old_revision_skips_many_newer_keys_in_few_steps(store):
    revision = create(store, b"p/z", 1)
    create(store, b"p/a", 3 * store.step)
    steps = []
    assert take_all(store.steps(of_prefix(limit=1), revision), steps.append).count == 1
    assert len(steps) < 10


@pytest.mark.parametrize(("reads", "key_bytes"), [(5000, 1), (50, 100_000)])
def test_the_cache_of_key_counts_for_old_revision_ranges_stays_within_its_memory_limit(
    store, reads, key_bytes
):
    store.step = 2
    revision = create(store, b"p/", 5)
    for number in range(50):
        put_alone(store, b"elsewhere/%d" % number, b"")
    for number in range(reads):
        key = b"p%b%d" % (bytes(key_bytes), number)
        assert store.range(RangeRequest(key=key, range_end=b"p0"), revision).count == 5
    assert KEPT_BYTES / 4 < bytes_of(store.past_counts) < KEPT_BYTES
