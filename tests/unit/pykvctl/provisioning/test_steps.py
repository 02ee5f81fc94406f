"""`pykvctl hosts restore` with the real steps.sh and real data, on a host that is a directory."""

import shutil

import pytest

import pykvd
from pykvctl.provisioning.restoring import Backup, abort, restore
from pykvd.client import Compacted
from pykvd.store.archive.objects import Archive
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.local_site import (
    ARCHIVE,
    MARKS,
    REVISION,
    site,  # noqa: F401
)
from tests.unit.pykvctl.provisioning.model import Killed

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

pytestmark = MARKS


def test_restoring_a_snapshot_creates_a_new_cluster_that_reuses_no_old_revision(site):
    file = str(site.root / "saved.db")
    with pykvd.serve(data_dir=site.data) as server:
        server.client().put("k", "saved")
        assert run_cli([f"--endpoints={server.endpoint}", "snapshot", "save", file], {})[2] == 0
        server.client().put("k", "later")
    clusters = set()
    for _ in range(2):
        restore(site.rollout(), Backup(file, file, []), str)
        with pykvd.serve(data_dir=site.data, port=None) as server:
            client = server.client()
            assert client.get_text("k") == "saved"
            assert client.put("k", "later").revision > REVISION
            with pytest.raises(Compacted):
                client.get("k", revision=REVISION)
            clusters.add(client.maintenance.status().cluster_id)
    assert len(clusters) == len(list(site.data.glob("member.set-aside-*/wal"))) == 2
    assert "a: the snapshot has 1 keys at revision 2" in site.said


def test_an_archive_is_restored_at_a_given_revision_as_a_new_cluster(site):
    shutil.copy(ARCHIVE / "key", site.root / "etc/pykvd/backup.key")
    restore(site.rollout(), Backup("3", "", [str(ARCHIVE / "encrypted"), "--revision=3"]), str)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        client = server.client()
        assert client.get_text("color") == "green"
        with pytest.raises(Compacted):
            client.get("color", revision=7)  # the archive's last


def test_hosts_restore_prints_the_source_backup_timeline_and_leaves_that_timeline_prunable(
    site, capfd
):
    place = site.root / "archive"
    shutil.copy(ARCHIVE / "key", key := site.root / "etc/pykvd/backup.key")
    config = pykvd.Config(backup_to=str(place), backup_key_file=str(key))
    with pykvd.serve(config, data_dir=site.data, port=None) as server:
        server.client().put("k", "old")
    restore(site.rollout(), Backup("", "", [str(place), "--latest"]), str)
    with pykvd.serve(config, data_dir=site.data, port=None) as server:
        server.client().put("k", "new")
    catalog = Archive.open(place).catalog()
    old, new = catalog.timelines
    assert catalog.succession.prunable(new) == [old, new]
    assert any(each.endswith(f"from timeline {old.id.short}") for each in site.said)
    assert "Read revision" in capfd.readouterr().err  # where the restore's warnings go too


@pytest.mark.parametrize("old", [["member/old"], []])
def test_an_aborted_restore_puts_the_previous_data_back(site, old):
    def kill():
        site.meanwhile.clear()
        raise Killed

    for name in old:
        (site.data / name).mkdir(parents=True)
    shutil.copy(ARCHIVE / "key", site.root / "etc/pykvd/backup.key")
    site.meanwhile["restart"] = kill
    with pytest.raises(Killed):
        restore(site.rollout(), Backup("", "", [str(ARCHIVE / "encrypted"), "--revision=3"]), str)
    abort(site.rollout(), str)
    assert list(site.data.glob("member/*")) == [site.data / name for name in old]
    assert len(list(site.data.glob("member.*-aborted/wal"))) == 1


def test_a_host_is_unused_until_it_has_had_data_or_has_heard_of_a_cluster(site):
    (site.data / "member").mkdir()
    (site.data / "member/left").touch()
    assert site.rollout().is_unused("a")
    for name in ("member/db", "member/wal", "member/cluster-seen", "member.set-aside-1"):
        (site.data / name).touch()
        assert not site.rollout().is_unused("a")
        (site.data / name).unlink()


def test_a_fingerprint_is_stable_and_differs_for_a_copy_of_the_settings(site):
    def fingerprint():
        return site.run("a", {"env": b"ETCD_DATA_DIR=/data"}, "fingerprint").strip()

    assert fingerprint() == ""
    settings = site.root / "etc/pykvd/pykvd.conf"
    settings.write_text("ETCD_NAME=a\n")
    original = fingerprint()
    assert original
    assert fingerprint() == original
    shutil.copy2(settings.rename(site.root / "original"), settings)
    assert fingerprint() != original
