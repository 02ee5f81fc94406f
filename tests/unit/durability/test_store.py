"""Syncs of the log and the store on paths that a running member seldom takes."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from pykvd.store.datadir.storage import follow_store
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.wal import EntryRecord, HardState, Snapshot, Wal
from tests.unit.store.mvcc.disk import raise_format


@pytest.fixture
def store(disk):
    with closing(Environment.open_latest(disk.root)) as store:
        store.write([(1, b"record")], [], {})
        yield store


def test_a_received_database_file_is_fsynced_when_it_becomes_the_store(disk, store):
    Path("received").write_bytes(Path("1/data.mdb").read_bytes())
    store.successor(lambda path: store.adopt(Path("received"), path)).close()
    assert disk.unsynced(Path("2")) == []
    assert disk.names(disk.root) == {"1", "2"}


def test_a_store_copy_that_upgrades_to_the_checksummed_format_is_fsynced(disk, store):
    raise_format(store)
    store.successor(store.copy_to).close()
    assert disk.unsynced(Path("2")) == []


def test_a_failed_fsync_while_switching_store_files_is_durably_rolled_back(disk, store):
    def fail(_: Path) -> None:
        if Path("2").exists():
            raise OSError(errno.EIO, "the disk fails")

    disk.before_sync = fail
    with pytest.raises(OSError, match="the disk fails"):
        store.successor(store.copy_to)
    assert disk.names(disk.root) == {"1", "2.tmp"}
    assert os.listdir() == ["1"]


def test_purging_old_wal_segments_fsyncs_the_snapshot_record_and_the_deletions(disk):
    with closing(Wal.create(disk.root, b"", segment_bytes=4096)) as wal:
        (oldest,) = disk.names(disk.root)
        for index in (1, 2, 3):
            wal.commit([EntryRecord(1, index, 0, b"x" * 4096)])
        wal.append([Snapshot(3, 1)])
        wal.release(3)
        assert disk.unsynced() == []
        assert oldest not in disk.names(disk.root)


def test_a_wal_commit_is_fully_synced_despite_short_writes(disk, monkeypatch):
    def short(descriptor, buffers, *args, write=os.pwritev):
        return write(descriptor, [b"".join(buffers)[:10]], *args)

    with closing(Wal.create(disk.root, b"")) as wal:
        monkeypatch.setattr(os, "pwritev", short)
        wal.commit([HardState(1, 2, 0)])
        assert disk.unsynced() == []


def test_recovering_an_interrupted_snapshot_install_syncs_the_wal_record(disk):
    Wal.create(disk.root, b"").close()
    wal, replay = Wal.open(disk.root)
    with closing(wal):
        follow_store(wal, replay, (9, 2))
        assert replay.snapshot == Snapshot(9, 2)
        assert disk.unsynced() == []
