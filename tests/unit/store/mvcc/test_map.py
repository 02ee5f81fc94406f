"""The store's address space grows with its file, and a start makes do with little of it."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from pykvd.store.mvcc.backend import environment as module
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.export import ExportEndedError
from pykvd.store.mvcc.record import FRESH, encode_key_value
from tests.unit.store.mvcc.disk import Disk

if TYPE_CHECKING:
    from pathlib import Path


def record(number: int, size: int) -> tuple[list[int], list[bytes]]:
    """The id and the content of a new key's record."""
    framed = encode_key_value(b"k%d" % number, number, number, 1, b"v" * size, 0)
    return [number << 32 | FRESH], [framed]


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """A map of a few pages, where gigabytes are the rule."""
    monkeypatch.setattr(module, "MAP_BYTES", 1 << 19)


@pytest.mark.usefixtures("small")
def test_the_lmdb_memory_map_grows_when_full_and_records_stay_readable(tmp_path: Path) -> None:
    disk = Disk(recent_bytes=1)
    try:
        (first,), (value,) = record(2, 20_000)
        for number in range(2, 60):
            disk.backend.add_all(*record(number, 20_000))
            disk.commit()
            assert disk.backend.get(first) == value
        assert disk.backend.size > 1 << 20
        assert disk.failures == []
        disk.close()
        disk.open()
        assert disk.backend.get(first) == value
        assert disk.store.revision == 59
    finally:
        disk.remove()


@pytest.mark.usefixtures("small")
def test_growing_the_memory_map_ends_a_running_export(tmp_path: Path) -> None:
    disk = Disk()

    async def exported() -> None:
        async with disk.backend.export():
            disk.backend.add_all(*record(3, 1_000_000))
            disk.backend.commit()
            await asyncio.sleep(60)

    try:
        disk.backend.add_all(*record(2, 10))
        disk.commit()
        with pytest.raises(ExportEndedError, match="has to grow"):
            disk.run(exported())
        disk.settle()
        assert disk.backend.size > 1_000_000
        assert disk.failures == []
    finally:
        disk.remove()


@pytest.mark.usefixtures("small")
def test_closing_the_store_finishes_a_commit_that_must_grow_the_map(tmp_path: Path) -> None:
    """The loop's thread waits for the writer then, and cannot help it."""
    disk = Disk()
    try:
        disk.backend.add_all(*record(2, 1_000_000))
        disk.backend.commit()
        disk.close()
        assert disk.failures == []
        disk.open()
        assert disk.store.revision == 2
    finally:
        disk.remove()


LIMITED = """
import resource, sys
from pathlib import Path
import lmdb
from pykvd.store.mvcc.backend.environment import Environment
used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
limit = used + (int(sys.argv[2]) << 20)
resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
environment = Environment(Path(sys.argv[1]), sync=False)
try:
    for number in range(1, 500):
        environment.write([(number, bytes(1 << 20))], [], {})
except lmdb.MapFullError as error:
    print(error)
print(environment.get(number - 1) == bytes(1 << 20))
"""


def test_the_store_opens_under_a_low_address_space_limit_and_advises_raising_ulimit(
    tmp_path: Path,
) -> None:
    command = [sys.executable, "-c", LIMITED, str(tmp_path), "200"]
    child = subprocess.run(command, capture_output=True, text=True, check=True)
    said, sound = child.stdout.splitlines()
    assert "raise `ulimit -v`" in said
    assert sound == "True"


def test_too_little_address_space_gives_an_error_that_names_ulimit(tmp_path: Path) -> None:
    command = [sys.executable, "-c", LIMITED, str(tmp_path), "8"]
    child = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "not enough address space for the store: raise `ulimit -v`" in child.stderr


def test_a_new_database_file_uses_lmdb_data_format_version_1(tmp_path: Path) -> None:
    Environment(tmp_path, sync=False).close()
    assert int.from_bytes((tmp_path / "data.mdb").read_bytes()[20:24], "little") == 1
