"""The files of a server other than its log and store are synced too."""

import json
from pathlib import Path

import pykvd
from pykvd.cluster.discovery.acceptor import BootstrapAcceptor, BootstrapMember
from pykvd.common.logs.rotation import RotationConfig
from pykvd.net.tls.self_signed import self_signed
from pykvd.store.archive.stores import DirectoryStore
from pykvd.store.datadir.directory import record_leaving
from pykvd.store.datadir.known_cluster import KnownCluster
from pykvd.store.wal import DataDirLock
from tests.unit.common.log_lines import write


def test_writing_to_a_new_backup_archive_fsyncs_the_file_and_its_new_directories(disk):
    assert DirectoryStore(Path("new/archive")).write("history/object", [b"one", b"two"]) == 6
    assert disk.names(Path("new/archive/history")) == {"object"}
    assert disk.unsynced() == []


def test_a_paxos_promise_during_cluster_bootstrap_is_fsynced_before_the_response(disk):
    acceptor = BootstrapAcceptor(BootstrapMember("n1", ()), "token", Path("data/member/promise"))
    assert json.loads(acceptor.serve(None, acceptor.request("prepare", ballot=[1, "n2"])))["ok"]
    assert disk.names(Path("data/member")) == {"promise"}
    assert disk.unsynced() == []


def test_the_file_recording_that_a_member_has_seen_its_cluster_is_fsynced(disk):
    KnownCluster(Path("data/member")).note("it has called")
    assert disk.names(Path("data/member")) == {"cluster-seen"}
    assert disk.unsynced() == []


def test_the_file_recording_that_a_member_left_its_cluster_is_fsynced(disk):
    record_leaving(disk.root)
    assert disk.names(disk.root) == {"left"}


def test_locking_a_new_data_directory_fsyncs_the_directories_that_it_creates(disk):
    with DataDirLock(Path("data/member")):
        assert disk.unsynced() == []


def test_the_ports_file_of_an_embedded_cluster_is_synced(disk):
    pykvd.serve_cluster(data_dir="new/cluster").close()
    assert disk.names(Path("new/cluster")) == {"ports.json"}
    assert disk.unsynced() == []


def test_regenerating_a_self_signed_pair_durably_deletes_the_old_certificate_first(disk):
    self_signed(Path("new/tls"), ["localhost"], 1)
    Path("new/tls/key.pem").write_bytes(b"")
    names = {}
    disk.before_sync = lambda path: names.setdefault(path.name[:7], disk.names(Path("new/tls")))
    self_signed(Path("new/tls"), ["localhost"], 1)
    assert names["key.pem"] == {"key.pem"}
    assert disk.unsynced() == []


def test_a_rotated_log_is_removed_after_its_compressed_copy_is_synced(disk):
    synced = []
    disk.before_sync = synced.append
    packed, log = write(disk.root / "log", RotationConfig(max_size=1, compress=True), 2)
    assert disk.names(disk.root) == {"log", packed.stem, packed.name}
    assert synced == [disk.root, synced[1], disk.root]
    assert synced[1].name.startswith(f"{packed.name}.")
    assert disk.unsynced(packed) == []
    # Log lines are never synced: that would stall the event loop.
    disk.renamed_early.remove(f"content of {log}")
