"""The spool uses what is free on a small volume, and gives it back when the store needs it."""

import os
import shutil
from types import SimpleNamespace

import pytest

from pykvd.store.mvcc.backend.export import ExportInTheWayError
from pykvd.store.mvcc.backend.export_spill import Receiver
from pykvd.store.mvcc.backend.spool import RESERVE_BYTES, Chunk, Spool, SpoolError, client_spool
from tests.unit.store.mvcc.disk import Disk, put_alone

QUOTA = 2 << 30
DATA = b"x" * 200_000


@pytest.fixture
def volume(monkeypatch):
    monkeypatch.setattr("pykvd.store.mvcc.backend.spool._open_files", set())  # of other tests
    usage = SimpleNamespace(total=QUOTA, free=RESERVE_BYTES + (1 << 20))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    return usage


@pytest.fixture
def disk(volume):
    disk = Disk()
    yield disk
    disk.remove()


def spooled(disk, make=client_spool):
    make(disk.directory, disk.backend, QUOTA).take(chunk := Chunk(DATA))
    return chunk


def test_temporary_files_may_use_all_free_disk_space_except_a_reserve_kept_for_commits(
    disk, volume
):
    volume.free = RESERVE_BYTES + len(DATA)
    chunk = spooled(disk)
    volume.free -= len(DATA)
    with pytest.raises(SpoolError, match="must keep 268 MB free"):
        spooled(disk)
    put_alone(disk.store, b"k", DATA)
    disk.commit()
    assert chunk.read() == DATA


@pytest.mark.parametrize("job", [Disk.commit, lambda disk: disk.run(disk.backend.defragment())])
def test_a_nearly_full_disk_drops_temporary_files_of_clients_but_keeps_those_of_the_archive(
    disk, volume, job
):
    archived, listed = spooled(disk, Spool), spooled(disk)
    put_alone(disk.store, b"k", b"v")
    volume.free = RESERVE_BYTES // 2
    job(disk)
    assert os.fstat(listed._file.descriptor).st_blocks == 0
    with pytest.raises(SpoolError, match="the disk needs the space"):
        listed.read()
    assert archived.read() == DATA


def test_temporary_files_can_be_written_again_after_a_full_disk_made_the_store_drop_them(
    disk, volume
):
    spool = Spool(disk.directory, disk.backend, QUOTA)
    spool.take(lost := Chunk(DATA))
    volume.free = 0
    disk.commit()
    volume.free = QUOTA
    spool.take(kept := Chunk(DATA))
    assert (lost.in_memory, kept.read()) == (False, DATA)


def test_a_snapshot_export_fails_retryably_if_a_full_disk_drops_its_temporary_files(disk, volume):
    async def read():
        spool = Spool(disk.directory, disk.backend, QUOTA)
        async with disk.backend.export(Receiver("client", spool)) as export:
            file = export.open()
            await disk.backend.spills.spill_all()
            volume.free = 0
            await disk.backend.defragment()
            file.read()

    with pytest.raises(ExportInTheWayError, match="the disk needs the space"):
        disk.run(read())
