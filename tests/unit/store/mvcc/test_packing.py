"""A defragmentation fills the pages, and LMDB reads and changes them as if they were its own."""

from contextlib import closing
from mmap import PAGESIZE
from random import Random

import pytest

from pykvd.common import formats
from pykvd.store.mvcc.backend.environment import Environment, data_file
from pykvd.store.mvcc.integrity.verify import check_file, read_records
from pykvd.store.mvcc.tables import FORMAT_KEY, META_TABLE

FORMAT = {(META_TABLE, FORMAT_KEY): b"%d" % formats.STORE}
#: The children of a full branch of the records' tree.
CHILDREN = (PAGESIZE - 4) // 22


def filled(directory, records, tables=()):
    store = Environment.open_latest(directory, sync=False)
    store.write(records, [], FORMAT | dict(tables))
    return closing(store)


def records_of(sizes):
    draw = Random(1)
    return [(number << 32, draw.randbytes(size)) for number, size in enumerate(sizes, 2)]


def test_defragmentation_packs_half_empty_pages_as_tightly_as_a_freshly_written_store(tmp_path):
    records = records_of(Random(1).choices([30, 301, 700, PAGESIZE], [9, 9, 9, 1], k=1000))
    with filled(tmp_path / "old", records) as store, filled(tmp_path / "new", records[::2]) as new:
        store.write([], [each for each, _ in records[1::2]], {})
        with closing(store.successor(store.copy_to)) as copy:
            assert copy.sizes()[0] == copy.sizes()[1] == new.sizes()[1] < 0.8 * store.sizes()[1]


@pytest.mark.parametrize(
    "sizes",
    [
        [],
        [1],
        range(1, 300),
        range(PAGESIZE // 2 - 50, PAGESIZE // 2),
        range(PAGESIZE - 30, PAGESIZE),
        *([PAGESIZE // 3] * 2 * leaves for leaves in range(CHILDREN - 1, CHILDREN + 3)),
    ],
)
def test_records_at_page_size_boundaries_survive_defragmentation(tmp_path, sizes):
    records = records_of(sizes)
    with filled(tmp_path, records) as store, closing(store.successor(store.copy_to)) as copy:
        assert copy.sizes()[0] == store.sizes()[1]
        assert [(each, copy.get(each)) for each, _ in records] == records
        for each in (store, copy):
            each.write([(1 << 60, b"new")], [each for each, _ in records[::3]], {})
        assert list(copy.everything()) == list(store.everything())
        check_file(data_file(copy.path))


@pytest.mark.parametrize("count", [1, 30, 200, 600])
def test_deep_tables_with_long_keys_stay_writable_after_defragmentation(tmp_path, count):
    draw = Random(count)
    keys = [("alarm", draw.randbytes(draw.choice([8, 9, 510, 511]))) for _ in range(count)]
    tables = {key: bytes(draw.choice([0, 1, 900, 9000])) for key in keys}
    with filled(tmp_path, [], tables) as store, closing(store.successor(store.copy_to)) as copy:
        for each in (store, copy):
            each.write([], [], dict.fromkeys(keys[::2], bytes(1200)) | dict.fromkeys(keys[::3]))
        assert list(copy.everything()) == list(store.everything())
        check_file(data_file(copy.path))


def test_a_defragmented_file_can_be_read_as_an_incoming_snapshot(tmp_path):
    records = records_of([PAGESIZE // 3] * 3 * CHILDREN)
    with filled(tmp_path, records) as store:
        store.copy_to(tmp_path / "copy")
    file = data_file(tmp_path / "copy")
    size = file.stat().st_size
    batches = read_records(file, 100, size, wait=lambda _: size)
    assert [each for batch in batches for each in zip(*batch, strict=True)] == records
