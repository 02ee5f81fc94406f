"""Pages that are read in runs give the records and the errors of pages that are read one by one."""

import os
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import (
    BRANCH,
    children_of,
    current_meta,
    pointers,
    usual_by_struct,
)
from pykvd.store.mvcc.integrity.page_runs import appended_children, records_of_run
from pykvd.store.mvcc.integrity.pages import Pages
from pykvd.store.mvcc.integrity.verify import read_records

pytestmark = pytest.mark.slow

PAGE = 4096


def copied(folder: Path, sizes, count: int, *, first=2 << 32, removed=0.0, number=b"3") -> Path:
    rng, ids = Random(1), range(first, first + 8 * count, 8)
    with closing(Environment(folder, sync=False)) as store:
        records = [(each, rng.randbytes(rng.choice(sizes))) for each in ids]
        store.write(records, [], {("meta", b"format"): number})
        store.write([], [each for each in ids if rng.random() < removed], {})
        store.copy_to(folder / "copy")
    return folder / "copy" / "data.mdb"


def outcome(file: Path, together: int):
    """The records or the error, without the checksums, which would hide a missing check."""
    with file.open("rb") as source:
        meta = current_meta(file, source.fileno())
        pages = Pages(file, source.fileno(), file.stat().st_size, meta)
        try:
            batches = list(pages.records(pages.tables()["kv"], together))
        except StoreDamagedError as error:
            return str(error)
    return [pair for each in batches for pair in zip(*each, strict=True)], pages.unseen()


def root_of(file: Path) -> bytes:
    """A copy ends with the root of its records."""
    root = file.read_bytes()[-PAGE:]
    assert root[10] == BRANCH
    return root


@pytest.mark.parametrize("sizes", [[0], [300], [301], [301, 302], [2000], [9, 700] * 50 + [9000]])
@pytest.mark.parametrize(
    "options", [{}, {"number": b"2"}, {"removed": 0.7}, {"first": (1 << 64) - 8000}], ids=str
)
def test_the_records_are_those_that_lmdb_reads(tmp_path: Path, sizes, options) -> None:
    copy = copied(tmp_path, sizes, 1500, **options)
    with closing(Environment(tmp_path, readonly=True)) as store:
        expected = list(store.scan(0, 1 << 95))
    for file in (copy, tmp_path / "data.mdb"):
        batches = read_records(file, 1000)
        assert [pair for each in batches for pair in zip(*each, strict=True)] == expected


@pytest.mark.parametrize("sizes", [[901], [850, 901]])
def test_a_flipped_bit_has_the_same_outcome(tmp_path: Path, sizes) -> None:
    file, refused = copied(tmp_path, sizes, 24), 0
    content = file.read_bytes()
    with file.open("r+b", buffering=0) as disk:
        # The root, and the last and the first leaf of the run.
        for start in (len(content) - back * PAGE for back in (1, 2, 6)):
            nodes = pointers(content[start : start + PAGE])
            heads = [at for node in (nodes[1], nodes[-1]) for at in range(node, node + 20)]
            for at in (start + each for each in [*range(24), *heads]):
                for bit in (1, 2, 8, 16):
                    os.pwrite(disk.fileno(), bytes([content[at] ^ bit]), at)
                    one_by_one = outcome(file, 1)
                    assert outcome(file, 1000) == one_by_one, (at, bit)
                    refused += isinstance(one_by_one, str)
                os.pwrite(disk.fileno(), content[at : at + 1], at)
    assert refused > 600


@pytest.mark.parametrize(("sizes", "usual"), [([901], pytest.fail), ([850, 901], usual_by_struct)])
def test_sound_leaves_are_read_as_a_run(tmp_path: Path, sizes, usual) -> None:
    file = copied(tmp_path, sizes, 24)
    numbers, keys = appended_children(root_of(file))
    leaves = file.read_bytes()[numbers[0] * PAGE : -PAGE]
    records = records_of_run(leaves, numbers[0], [b"", *keys, b""], usual)
    assert list(zip(*records, strict=True)) == outcome(file, 1)[0]


def test_a_branch_with_a_flipped_bit_is_declined_or_read_alike(tmp_path: Path) -> None:
    root, read = root_of(copied(tmp_path, [901], 24)), 0
    for at in (14, *range(16, 28), *range(PAGE - 108, PAGE)):
        for bit in range(8):
            page = root[:at] + bytes([root[at] ^ 1 << bit]) + root[at + 1 :]
            if found := appended_children(page):
                assert list(zip([b"", *found[1]], found[0], strict=True)) == children_of(page)
                read += 1
    assert read == 8 * (6 * 4 + 5 * 12), "the bits of six page numbers and of five keys"
