"""The search for the place of a corrupt record in its file."""

import subprocess
import sys

import pytest

from pykvd.store.mvcc.integrity import verify
from pykvd.store.mvcc.integrity.verify import offset_of

#: Unreadable maps fill the gaps of the address space, so that one follows the next map.
SEARCH_BEFORE_A_GUARD = """
import mmap, pathlib, sys
from pykvd.store.mvcc.integrity.verify import offset_of
file = pathlib.Path(sys.argv[1])
guards = [mmap.mmap(-1, file.stat().st_size, prot=0) for _ in range(200)]
print(offset_of(file, b"a\\0"))
"""


def test_searching_the_database_file_for_a_corrupt_record_does_not_read_beyond_its_end(tmp_path):
    """`mmap.find` of early Python 3.11 does, and crashes (LONG_SEED=8600000)."""
    (file := tmp_path / "data.mdb").write_bytes(b"\0a".ljust(1 << 18, b"\0"))
    assert subprocess.check_output([sys.executable, "-c", SEARCH_BEFORE_A_GUARD, file]) == b"1\n"


@pytest.mark.parametrize("stored", [b"a", b"abc", b"longer than a read"])
def test_a_corrupt_records_file_offset_is_reported_only_if_its_bytes_occur_exactly_once(
    tmp_path, monkeypatch, stored
):
    monkeypatch.setattr(verify, "SEARCH_BYTES", 8)
    file = tmp_path / "data.mdb"
    for offset in range(40):
        content = bytes(offset) + stored
        file.write_bytes(content + bytes(39 - offset))
        assert offset_of(file, stored) == offset
        assert offset_of(file, stored + b"!") == -1
        file.write_bytes(stored + content)
        assert offset_of(file, stored) == -1


def test_searching_an_unreadable_file_for_a_records_offset_returns_minus_1(tmp_path):
    assert offset_of(tmp_path, b"a") == -1
