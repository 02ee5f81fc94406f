"""Damaged pages are found before LMDB reads them, which could end the process."""

from __future__ import annotations

import random
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.verify import check_file, read_records

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

PAGE = 4096
#: Reads each file to its end; the last line names the one it is at.
READ = """
import sys
from pathlib import Path
import lmdb
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
for name in sys.argv[1:]:
    print(name, flush=True)
    try:
        environment = Environment(Path(name), readonly=True)
        try:
            for _ in environment.everything():
                pass
        finally:
            environment.close()
    except (lmdb.Error, StoreDamagedError):
        pass
"""


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A store with small and large records, several levels of pages, free pages and tables."""
    folder = tmp_path_factory.mktemp("store")
    environment = Environment(folder, sync=False, page_size=PAGE)
    records = [(i, b"v" * (20 if i % 500 else 9000)) for i in range(1, 6000)]
    environment.write(records, [], {("meta", b"k"): b"v", ("user", b"u" * 16): b"x" * 5000})
    environment.write([], range(1000, 2000), {})
    environment.write([(7000, b"last")], [], {})
    environment.close()
    return folder / "data.mdb"


def test_an_undamaged_file_passes_the_page_check(file: Path) -> None:
    check_file(file)


def test_a_truncated_file_is_reported_as_damaged(file: Path, tmp_path: Path) -> None:
    content = file.read_bytes()
    cut = tmp_path / "cut.mdb"
    for size in (0, 10, 200, PAGE, 2 * PAGE, len(content) // 2, len(content) // 2 + 100):
        cut.write_bytes(content[:size])
        with pytest.raises(StoreDamagedError, match=r"cut short|not the head of an LMDB file"):
            check_file(cut)


def test_no_flipped_bit_that_passes_the_check_crashes_lmdb(file: Path, tmp_path: Path) -> None:
    """In the first bytes of a page stand its head and its pointers, in the last its records."""
    rng = random.Random(1)
    content = file.read_bytes()
    passed, refused = [], 0
    for number in range(400):
        damaged = bytearray(content)
        page = rng.randrange(len(content) // PAGE)
        within = rng.choice((rng.randrange(40), PAGE - 1 - rng.randrange(200)))
        damaged[page * PAGE + within] ^= 1 << rng.randrange(8)
        copy = tmp_path / f"{number}.mdb"
        copy.write_bytes(damaged)
        try:
            check_file(copy)
        except StoreDamagedError:
            refused += 1
            copy.unlink()
        else:
            passed.append(copy)
    assert refused > 50
    command = [sys.executable, "-c", READ, *map(str, passed)]
    child = subprocess.run(command, capture_output=True, text=True, check=False)
    assert child.returncode == 0, child.stdout.splitlines()[-1] + child.stderr[-500:]


def test_every_flipped_bit_of_a_page_type_is_detected(file: Path, tmp_path: Path) -> None:
    """Pages of a kind that stores have no use for are read as something else than they are."""
    content, flipped = file.read_bytes(), tmp_path / "flipped.mdb"
    leaves = [at for at in range(2 * PAGE, len(content), PAGE) if content[at + 10] == 2]
    found = 0
    for bit in range(16):
        damaged = bytearray(content)
        for at in leaves:
            damaged[at + 10 + bit // 8] ^= 1 << bit % 8
        flipped.write_bytes(damaged)
        try:
            check_file(flipped)
        except StoreDamagedError:
            found += 1
    assert found == 16


def test_the_file_check_reports_damage_if_an_lmdb_leaf_page_has_lost_its_last_entry(
    file: Path, tmp_path: Path
) -> None:
    """One flipped bit in the end of the pointers is enough."""
    content, shorter = file.read_bytes(), tmp_path / "shorter.mdb"
    found = 0
    leaves = [at for at in range(2 * PAGE, len(content), PAGE) if content[at + 10] == 2]
    for at in leaves:
        damaged = bytearray(content)
        damaged[at + 12 : at + 14] = (
            int.from_bytes(content[at + 12 : at + 14], "little") - 2
        ).to_bytes(2, "little")
        shorter.write_bytes(damaged)
        try:
            check_file(shorter)
        except StoreDamagedError:
            found += 1
    assert found > len(leaves) / 2, "the others are free pages"


def test_reading_pages_directly_returns_the_same_records_as_lmdb(file: Path) -> None:
    slices = list(read_records(file, 1000))
    environment = Environment(file, readonly=True)
    expected = list(environment.scan(0, 1 << 95))
    environment.close()
    assert [pair for each in slices for pair in zip(*each, strict=True)] == expected
    assert all(1000 <= len(ids) < 1200 for ids, _ in slices[:-1])


def test_records_of_every_size_and_with_high_ids_are_read_back(tmp_path: Path) -> None:
    """Around the sizes at which a value leaves its leaf, and needs a second page."""
    sizes = (0, 1, 255, 256, *range(2000, 2050), *range(4070, 4100), 70_000, 300_000)
    records = [
        (high << 64 | number, random.Random(size).randbytes(size))
        for high in (0, 1)
        for number, size in enumerate(sizes)
    ]
    environment = Environment(tmp_path, sync=False)
    environment.write(records, [], {})
    slices = list(environment.slices(1000))
    environment.close()
    assert [pair for each in slices for pair in zip(*each, strict=True)] == records
