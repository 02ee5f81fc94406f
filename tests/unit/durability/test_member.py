"""A member syncs before it replies, and before it releases its log."""

import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

import pykvd
from pykvd.common import pacing
from pykvd.config import Config
from pykvd.server.forming.bootstrap import directory_of
from pykvd.server.forming.rejoining import set_aside
from pykvd.store.datadir.directory import Directory
from pykvd.store.datadir.founding import fill
from pykvd.store.wal import filesystem
from tests.harness.server import PYKVD, Server
from tests.harness.wait import wait_until
from tests.unit.store.datadir.directories import BOOTSTRAP, opened

#: Commits the store and releases the log after every write.
EAGER = Config(backend_batch_limit=1, snapshot_count=1, snapshot_catchup_entries=1)
#: A server that records the names in its data directory at each sync of it.
RECORDING = """
import fcntl, os, pathlib, pykvd.cli
def sync(descriptor, data=pathlib.Path({!r})):
    if os.path.samestat(os.fstat(descriptor), data.stat()):
        data.with_name("synced").write_text(" ".join(os.listdir(data)))
os.fsync, fcntl.F_FULLFSYNC = sync, 0
pykvd.cli.main()
"""


def assert_every_cut_opens(disk, tmp_path: Path, data_dir: str, first: int = 0) -> None:
    """Opening refuses a log without its store, and one that was released beyond the store."""
    for number, image in enumerate(disk.images[first:]):
        opened(disk.after_power_cut(tmp_path / f"cut-{number}", image) / data_dir).close()


@pytest.mark.parametrize("wal_dir", ["", "logs/of/member"])
def test_a_first_start_syncs_every_new_directory(disk, wal_dir):
    with pykvd.serve(Config(wal_dir=wal_dir), data_dir="new/parents/data", port=None) as server:
        server.client().put("key", "value")
    assert disk.unsynced() == []


@pytest.mark.parametrize("made_before", ["", "member/db/founding"])
def test_a_power_cut_at_any_step_of_the_first_start_leaves_a_usable_data_directory(
    disk, tmp_path, made_before
):
    (disk.root / made_before).mkdir(parents=True, exist_ok=True)
    with pykvd.serve(data_dir=disk.root, port=None):
        pass
    assert disk.unsynced() == []
    assert_every_cut_opens(disk, tmp_path, ".")


def test_startup_fsyncs_a_rename_left_unsynced_by_a_killed_defragmentation(disk):
    fill(Directory.of(disk.root), BOOTSTRAP, sync=True)
    assert disk.names(Path("member/db")) == {"1"}
    Path("member/db/1").rename("member/db/2")
    with pykvd.serve(data_dir=disk.root, port=None):
        assert disk.names(Path("member/db")) == {"2"}


@pytest.mark.parametrize("file_system", ["ext4", "9p"])
def test_acknowledged_writes_survive_a_power_cut_before_the_store_is_synced(
    disk, tmp_path, monkeypatch, file_system
):
    monkeypatch.setattr(filesystem, "kind_of_file_system", lambda _: file_system)
    with (
        pykvd.serve(EAGER, data_dir=disk.root, port=None) as server,
        disk.stalled(disk.root / "member/db/1/data.mdb") as waiting,
    ):
        server.client().put("a", "1")
        wait_until(waiting.is_set, "the sync of the store")
        server.client().put("b", "2")
        cut = disk.after_power_cut(tmp_path / "cut")
    with pykvd.serve(data_dir=cut, port=None) as server:
        assert [server.client().get_text(key) for key in "ab"] == ["1", "2"]


def test_defragment_responds_only_after_the_rename_of_the_new_database_is_fsynced(disk, tmp_path):
    with pykvd.serve(EAGER, data_dir=disk.root, port=None) as server, ThreadPoolExecutor() as pool:
        client, first = server.client(), len(disk.images)
        with disk.stalled(disk.root / "member/db") as waiting:
            reply = pool.submit(client.maintenance.defragment)
            wait_until(waiting.is_set, "the sync of the directory")
            client.put("during", "1")
            assert not reply.done()
            assert {each.name for each in Path("member/db").iterdir()} == {"1", "2"}
        reply.result()
        client.put("later", "2")
    assert disk.unsynced() == []
    assert "1" not in disk.names(Path("member/db"))
    assert_every_cut_opens(disk, tmp_path, ".", first)


def test_a_snapshot_is_synced_before_the_wal_records_it(disk, tmp_path, monkeypatch):
    monkeypatch.setattr(pacing, "SLICE_BYTES_MAX", 16 << 10)
    suffixes = []
    disk.before_sync = lambda path: suffixes.append(path.suffix)
    (tmp_path / "n3").symlink_to(disk.root)
    config = replace(EAGER, heartbeat_interval=50, election_timeout=500)
    with pykvd.serve_cluster(3, config, data_dir=tmp_path) as cluster:
        cluster[2].stop()
        first = len(disk.images)
        for number in range(5):
            cluster[0].client().put("missed", str(number))
        for member in cluster.members[:2]:
            member.client().maintenance.defragment()  # commits, which releases the log
        cluster[2].start()
        cluster[2].client().put("later", "1")
        cluster[2].stop()
    assert suffixes.count(".part") >= 3  # after a slice, at its end, and for its rename
    assert not Path("member/db/1").exists()
    assert disk.unsynced(Path("member/db")) == []
    assert_every_cut_opens(disk, tmp_path, ".", first)


@pytest.mark.parametrize("wal_dir", ["", "log"])
def test_moving_damaged_member_data_to_a_quarantine_directory_is_fsynced(disk, wal_dir):
    config = Config(data_dir="data", wal_dir=wal_dir)
    with pykvd.serve(config, port=None):
        pass
    synced = []
    disk.before_sync = lambda path: synced.append(path.name)
    set_aside(directory_of(config), ValueError("it was damaged"))
    assert disk.unsynced() == []
    assert disk.names(Path("data")) == {"member.set-aside-1"}
    if wal_dir:
        assert disk.names(Path(wal_dir)) == {"set-aside-1"}
        assert synced[0] == wal_dir  # the new directory, before a segment moves into it


def test_startup_fsyncs_the_data_directory_after_deleting_the_force_new_cluster_file(tmp_path):
    data = tmp_path / "data"
    opened(data).close()
    (data / "force-new-cluster").touch()
    command = (sys.executable, "-c", RECORDING.format(str(data)))
    server = Server(replace(PYKVD, command=command), tmp_path)
    try:
        server.start()
        wait_until(lambda: not (data / "force-new-cluster").exists(), "its removal")
    finally:
        server.stop()
    assert (tmp_path / "synced").read_text() == "member"
