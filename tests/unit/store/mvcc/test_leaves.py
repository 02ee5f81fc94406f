"""The loop that reads records finds what LMDB finds, and refuses what a plain reader refuses."""

import os
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import BRANCH, LEAF, current_meta, pointers
from pykvd.store.mvcc.integrity.pages import FilePages
from pykvd.store.mvcc.integrity.verify import read_records

pytestmark = pytest.mark.slow

#: Small pages have few entries, so that all their bits can be tried.
PAGE = 4096


def copied(
    folder: Path, sizes, count: int, *, first=2 << 32, removed=0.0, number=b"3", page_size=PAGE
) -> Path:
    rng, ids = Random(1), range(first, first + 8 * count, 8)
    with closing(Environment(folder, sync=False, page_size=page_size)) as store:
        records = [(each, rng.randbytes(rng.choice(sizes))) for each in ids]
        store.write(records, [], {("meta", b"format"): number})
        store.write([], [each for each in ids if rng.random() < removed], {})
        return exported(store, folder / "copy")


def exported(store: Environment, file: Path) -> Path:
    with closing(store.export()) as export:
        file.write_bytes(export.open().read())
    return file


def in_batches(pages: FilePages, tree):
    return [pair for each in pages.records(tree, 1000) for pair in zip(*each, strict=True)]


def one_by_one(pages: FilePages, tree):
    """As a small table, whose keys may have any length."""
    entries = pages.entries(tree)
    if all(len(key) == 12 for key, _ in entries):
        return [(int.from_bytes(key), key + value) for key, value in entries]
    return None


def outcome(file: Path, read):
    """The records, or None; without the checksums, which would hide a missing check."""
    with file.open("rb") as source:
        meta = current_meta(file, source.fileno())
        pages = FilePages(file, source.fileno(), file.stat().st_size, meta)
        try:
            records = read(pages, pages.tables()["kv"])
        except StoreDamagedError:
            return None
    return records and (records, pages.unseen())


def flipping(file: Path, offsets, bits):
    """Flips each of the bits at each offset for one turn of a loop."""
    content = file.read_bytes()
    with file.open("r+b", buffering=0) as disk:
        for at in offsets:
            for bit in bits:
                os.pwrite(disk.fileno(), bytes([content[at] ^ 1 << bit]), at)
                yield at, bit
            os.pwrite(disk.fileno(), content[at : at + 1], at)


@pytest.mark.parametrize("sizes", [[0], [300], [301], [301, 302], [2000], [9, 700] * 50 + [9000]])
@pytest.mark.parametrize(
    "options",
    [{}, {"number": b"2"}, {"removed": 0.7}, {"first": (1 << 64) - 8000}, {"page_size": 16384}],
    ids=str,
)
def test_the_batch_leaf_page_reader_returns_the_same_records_as_lmdb(
    tmp_path: Path, sizes, options
) -> None:
    copy = copied(tmp_path, sizes, 1500, **options)
    with closing(Environment(tmp_path, readonly=True)) as store:
        expected = list(store.scan(0, 1 << 95))
    for file in (copy, tmp_path / "data.mdb"):
        batches = read_records(file, 1000)
        assert [pair for each in batches for pair in zip(*each, strict=True)] == expected


@pytest.mark.parametrize("sizes", [[901], [850, 901], [850, 901, 1200, 5000]])
def test_batch_and_plain_lmdb_page_readers_give_the_same_result_for_every_flipped_bit(
    tmp_path: Path, sizes
) -> None:
    file = copied(tmp_path, sizes, 24)
    leaves = leaves_of(file)
    # A copy ends with the root of its records.
    starts = (file.stat().st_size - PAGE, leaves[-2], leaves[1])
    assert sum(refused_flips(file, start) for start in starts) > 600


def test_batch_and_plain_lmdb_page_readers_agree_on_flipped_bits_in_a_reordered_leaf(
    tmp_path: Path,
) -> None:
    copied(tmp_path, [300, 401], 40)
    with closing(Environment(tmp_path, sync=False)) as store:
        # The second leaf runs low, and takes entries from the end of the first.
        store.write([], [(2 << 32) + 8 * each for each in range(11, 20)], {})
        file = exported(store, tmp_path / "moved")
    start = leaves_of(file)[2]
    nodes = pointers(file.read_bytes()[start:])
    assert nodes != sorted(nodes, reverse=True)
    assert len(outcome(file, in_batches)[0]) == 31
    assert refused_flips(file, start) > 200


def leaves_of(file: Path) -> list[int]:
    """Their offsets in a copy; the first is that of the table `meta`."""
    content = file.read_bytes()
    starts = range(3 * PAGE, len(content), PAGE)
    return [at for at in starts if content[at + 8 : at + 12] == bytes([0, 0, LEAF, 0])]


def refused_flips(file: Path, start: int) -> int:
    """Compares both readers, for flips in the heads of a page and of three of its entries."""
    nodes, refused = pointers(file.read_bytes()[start:]), 0
    heads = [at for node in (*nodes[:2], nodes[-1]) for at in range(node, min(node + 20, PAGE))]
    for flip in flipping(file, [start + at for at in (*range(24), *heads)], (0, 1, 3, 4)):
        expected = outcome(file, one_by_one)
        assert outcome(file, in_batches) == expected, flip
        refused += expected is None
    return refused


def test_reading_a_file_with_a_flipped_bit_in_a_branch_page_is_refused(tmp_path: Path) -> None:
    file = copied(tmp_path, [901], 24)
    start = file.stat().st_size - PAGE
    assert file.read_bytes()[start + 10] == BRANCH
    assert outcome(file, in_batches)
    offsets = [start + at for at in (14, *range(16, 28), *range(PAGE - 108, PAGE))]
    for flip in flipping(file, offsets, range(8)):
        assert outcome(file, in_batches) is None, flip


def test_pages_stored_out_of_order_are_still_read_in_few_large_reads(tmp_path, monkeypatch) -> None:
    """In a copy, large values lie before their leaf, and branches far behind it."""
    file, sizes, pread = copied(tmp_path, [100, 700] * 15 + [3000], 10_000), [], os.pread
    monkeypatch.setattr(os, "pread", lambda *given: sizes.append(given[1]) or pread(*given))
    assert outcome(file, in_batches)
    assert sum(sizes) < 1.2 * file.stat().st_size
    assert len(sizes) < 100
