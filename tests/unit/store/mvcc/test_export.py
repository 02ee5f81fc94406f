"""The store's state as a stream: whole, steady, and never at the store's expense."""

import asyncio
import os
import re
import weakref
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

import pykvd.store.mvcc.backend.export as export_module
from pykvd.store.datadir.storage import open_storage
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.export import ExportEndedError, Pipe
from pykvd.store.mvcc.backend.export_spill import Receiver
from pykvd.store.mvcc.backend.spool import Spool
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.verify import check_file
from tests.harness.wait import eventually, wait_until
from tests.unit.store.mvcc.disk import Disk


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk(recent_bytes=0)
    write(disk, 200)
    yield disk
    disk.remove()


def write(disk: Disk, count: int) -> None:
    """Records of a page or more, of few keys."""
    for number in range(count):
        disk.store.begin()
        disk.store.put(b"%d" % (number % 50), os.urandom(20_000), 0)
        disk.store.end()
    disk.commit()


def directories(disk: Disk) -> list[str]:
    return sorted(path.name for path in disk.directory.iterdir())


def test_an_export_has_the_announced_size_and_the_same_bytes_on_each_read(disk: Disk) -> None:
    async def read() -> list[bytes]:
        async with disk.backend.export() as export:
            first = export.open().read()
            write_more = disk.backend.read(lambda _: None)
            await write_more
            assert len(first) == export.size
            export.open().read(1)  # A reader that leaves early.
            return [first, export.open().read()]

    first, second = disk.run(read())
    assert first == second


def test_a_defragmentation_does_not_disturb_a_running_export(disk: Disk) -> None:
    async def read() -> bytes:
        async with disk.backend.export() as export:
            file = export.open()
            start = file.read(100_000)
            await disk.backend.defragment()
            assert directories(disk) == ["1", "2"]
            whole = start + file.read()
            assert len(whole) == export.size
            assert export.open().read() == whole
        return whole

    disk.run(read())
    wait_until(lambda: directories(disk) == ["2"], "the old file to be removed")


def test_a_stalled_export_is_aborted_once_the_store_has_grown_too_much(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export_module, "GROWTH_BYTES", 1 << 20)
    revisions = 0

    async def read() -> None:
        nonlocal revisions
        async with disk.backend.export() as export:
            export.open().read(1)
            while True:
                # Table entries on overflow pages, whose former pages cannot be used again.
                disk.backend.set("lease", b"k", os.urandom(100_000))
                disk.backend.commit()
                await disk.backend.read(lambda _: None)
                revisions += 1

    with pytest.raises(ExportEndedError, match="the receiver is too slow: the store has grown by"):
        disk.run(read())
    assert 5 < revisions < 100


@pytest.mark.parametrize("reopens", [False, True])
@pytest.mark.parametrize("begun", [0, 100_000, (2 << 20) + 1, -1])
def test_a_slowly_read_snapshot_export_moves_to_a_temporary_file_so_the_store_stops_growing(
    disk, tmp_path, begun, reopens
) -> None:
    """Its pages are used again, and the store stops growing."""

    async def read() -> None:
        receiver = Receiver("client", Spool(tmp_path, disk.backend, quota=16 << 20), reopens)
        async with disk.backend.export(receiver) as export:
            expected = export.open().read()
            file = export.open()
            start = file.read(begun)
            for _ in range(100):
                disk.backend.set("lease", b"k", os.urandom(100_000))
                disk.backend.commit()
                await disk.backend.read(lambda _: None)
            assert disk.backend.size < export.total + (2 << 20)
            assert start + file.read() == expected
            assert not reopens or export.open().read() == expected

    disk.run(read())


@pytest.mark.parametrize("full", [0.5, 0.85, 1.1])
def test_a_snapshot_export_uses_no_temporary_file_if_its_receiver_reads_fast_enough(
    disk, tmp_path, full
) -> None:
    async def read() -> None:
        spool = Spool(tmp_path, disk.backend, quota=int(disk.backend.size / full))
        async with disk.backend.export(Receiver("member", spool, reopens=True)) as export:
            file = export.open()
            while file.read(1 << 20):
                disk.backend.set("lease", b"k", os.urandom(5000))
                disk.backend.commit()
                await disk.backend.read(lambda _: None)
            assert disk.backend.size > export.total
            assert export.source is None

    disk.run(read())


@pytest.mark.parametrize("iterations", range(3))
@pytest.mark.parametrize("ended", [0, 1])
def test_closing_one_snapshot_export_while_two_move_to_temporary_files_keeps_the_other_whole(
    disk, tmp_path, ended, iterations
) -> None:
    async def read() -> None:
        backend, failures = disk.backend, []
        asyncio.get_running_loop().set_exception_handler(lambda _, each: failures.append(each))
        receiver = Receiver("client", Spool(tmp_path, backend, quota=0))
        async with backend.export(receiver) as first, backend.export(receiver) as second:
            expected = first.open().read()
            files = [first.open(), second.open()]
            spilling = asyncio.create_task(backend.spills.spill_all())
            for _ in range(iterations):
                await asyncio.sleep(0)
            backend.close_export([first, second][ended])
            await spilling
            assert files[1 - ended].read() == expected
        assert not failures

    disk.run(read())


def test_defragmenting_on_a_nearly_full_disk_aborts_an_export_to_free_the_old_file(
    disk, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr("pykvd.store.mvcc.backend.spool.RESERVE_BYTES", 1 << 60)

    async def read() -> None:
        receiver = Receiver("client", Spool(tmp_path, disk.backend, quota=0))
        async with disk.backend.export(receiver) as export:
            export.open()
            await disk.backend.defragment()
            await asyncio.Event().wait()

    with pytest.raises(ExportEndedError, match="the disk needs the space"):
        disk.run(read())
    wait_until(lambda: directories(disk) == ["2"], "the old file to be removed")


def test_a_damaged_temporary_file_fails_the_snapshot_export_but_not_the_store(
    disk, tmp_path, monkeypatch
) -> None:
    async def read() -> None:
        receiver = Receiver("client", Spool(tmp_path, disk.backend, quota=0))
        async with disk.backend.export(receiver) as export:
            file = export.open()
            await disk.backend.defragment()
            monkeypatch.setattr(os, "pread", lambda _, size, __: bytes(size))
            file.read()

    with pytest.raises(ExportEndedError, match="a temporary file in the data directory is damaged"):
        disk.run(read())
    assert not disk.backend.altered
    wait_until(lambda: directories(disk) == ["2"], "the old file to be removed")


def test_closing_the_store_closes_its_open_exports(disk: Disk) -> None:
    async def leave_open() -> bytes:
        async with disk.backend.export() as export:
            file = export.open()
            file.read(1)
            disk.close()
            assert file.closed
        return b""

    disk.run(leave_open())
    disk.open()
    assert len(disk.store.index.live) == 50


def test_an_export_cancelled_before_it_begins_is_released(disk: Disk) -> None:
    async def cancel() -> None:
        async def use() -> None:
            async with disk.backend.export():
                raise AssertionError("it was cancelled")

        task = asyncio.ensure_future(use())
        await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        await disk.backend.read(lambda _: None)
        await asyncio.sleep(0)
        assert not disk.backend._exports

    disk.run(cancel())


@pytest.mark.parametrize("sizes", [[1900], [40, 900] * 30 + [9000]], ids=["equal", "mixed"])
def test_an_exported_snapshot_has_all_records_and_no_bytes_of_removed_records(
    tmp_path, sizes
) -> None:
    records = [(each, b"k" * sizes[each % len(sizes)]) for each in range(1, 1500)]
    records[1000::5] = removed = [(each, b"erased!" * 40) for each, _ in records[1000::5]]
    with closing(Environment(tmp_path, sync=False)) as store:
        store.write(records, [each for each, _ in removed], {("meta", b"format"): b"3"})
        with closing(store.export()) as export:
            (tmp_path / "copy").write_bytes(export.open().read())
    with closing(Environment(tmp_path / "copy", readonly=True)) as copy:
        assert list(copy.scan(0, 1500)) == sorted(set(records) - set(removed))
    assert b"erased!" in (tmp_path / "data.mdb").read_bytes()
    assert b"erased!" not in (tmp_path / "copy").read_bytes()


def writing(content: bytes, error: Exception | None) -> Pipe:
    def produce() -> Iterator[bytes]:
        yield content
        if error:
            raise error

    return Pipe(produce(), 9, lambda cause: OSError(f"failed: {cause}"))


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", OSError(5, "Input/output error")),
        (b"all pages", lmdb.IncompatibleError("the root is not where the first page says")),
        (b"too few", None),
        (b"too many pages", None),
    ],
)
def test_a_failed_lmdb_copy_raises_in_the_export_reader_instead_of_ending_normally(
    content: bytes, error: Exception | None
) -> None:
    with writing(b"all pages", None) as pipe:
        assert [pipe.read(5), pipe.read(5), pipe.read(5)] == [b"all p", b"ages", b""]
    with writing(content, error) as pipe, pytest.raises(OSError, match="failed") as raised:
        pipe.read(9)
    assert str(raised.value) == f"failed: {error}"


def test_exporting_a_store_with_a_corrupt_page_count_fails_as_corrupt(tmp_path: Path) -> None:
    environment = Environment(tmp_path, sync=False)
    environment.write([(number, bytes(1000)) for number in range(1, 30)], [], {})
    environment.close()
    file = tmp_path / "data.mdb"
    content = bytearray(file.read_bytes())
    for table in re.finditer(b"\x02\x00\x02\x00kv", content):
        content[table.end() + 16] ^= 2  # its leaves
    file.write_bytes(content)
    with pytest.raises(StoreDamagedError, match="leaf pages"):
        check_file(file)
    with closing(Environment(tmp_path)) as environment, closing(environment.export()) as copy:
        reasons = []
        environment.contents.on_damage = reasons.append
        with pytest.raises(ExportEndedError, match="is corrupt"):
            copy.open().read()
    assert reasons


@pytest.mark.parametrize(
    ("name", "value", "fault"),
    [
        ("__version__", "1.8.1", "lmdb 1.8.1 is too old"),
        ("version", lambda subpatch: (0, 9, 24, 0), "without py-lmdb's patches"),
    ],
)
def test_startup_refuses_a_too_old_or_unpatched_lmdb_library_and_advises_pip_install(
    tmp_path, monkeypatch, name, value, fault
) -> None:
    monkeypatch.setattr(lmdb, name, value)
    with pytest.raises(OSError, match=f"{fault}.*pip install"):
        open_storage(tmp_path, None, bootstrap=None, sync=False, post=print, on_failure=print)
    assert not list(tmp_path.iterdir())


def test_an_export_keeps_no_reference_to_the_task_that_used_it(disk: Disk) -> None:
    """A cancelled task keeps its frames, so the two would be a cycle."""

    async def use():
        async with disk.backend.export() as export:
            return export, weakref.ref(asyncio.current_task())

    async def check() -> None:
        _export, task = await asyncio.create_task(use())
        await eventually(lambda: task() is None, "the task to be freed", 5)

    disk.run(check())
