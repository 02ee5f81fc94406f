"""A directory that is restored, copied, mounted elsewhere, or on another user's volume."""

import os
import shutil
import tempfile

import pytest

import pykvd
from pykvd.offline import application
from pykvd.offline.restore import RestoreError, Target, restore
from tests.harness import wait_until
from tests.integration.daemon.disks import has_backup, needs_root
from tests.integration.daemon.processes import kill, output, pykvctl, python, starts, stored


def test_snapshot_restore_replaces_a_daemons_store_and_keeps_its_settings(path, monkeypatch):
    saved, log = path.with_name("saved.db"), str(path.with_name("log"))
    with pykvd.open(path, pykvd.Config(wal_dir=log)) as db, monkeypatch.context() as patch:
        db.put("k", "saved")
        assert pykvctl("--endpoints", path, "snapshot", "save", saved).returncode == 0
        db.put("k", "later")
        patch.setattr(application, "STOP_S", 0.1)
        with pytest.raises(RestoreError, match="is open: stop its application"):
            restore(saved, Target(data_dir=path, replaces=True))
    with pytest.raises(RestoreError, match="--replace sets its data aside"):
        restore(saved, Target(data_dir=path))
    with pytest.raises(RestoreError):
        restore(path / "daemon" / "server.log", Target(data_dir=path, replaces=True))
    assert sorted(os.listdir(path)) == ["daemon", "member"]
    done = pykvctl("snapshot", "restore", saved, "--data-dir", path, "--replace")
    assert (done.returncode, "member.set-aside-1" in done.stdout) == (0, True), done.stdout
    with pykvd.open(path) as db:
        assert (db.get_text("k"), stored(path)) == ("saved", {"wal_dir": log})


def test_an_archive_can_be_restored_into_a_running_daemon_or_replace_its_store(path):
    archive = str(path.with_name("archive"))
    with pykvd.open(path, pykvd.Config(backup_to=archive)) as db:
        wait_until(lambda: has_backup(archive), "the first backup")
        revision = db.put("app/k", "v").revision
        db.delete("app/k")
    db.wait_stopped()
    words = ("backup", "restore", archive, f"--revision={revision}")
    done = pykvctl(*words, "--prefix=app/", "--into", path)
    assert (done.returncode, "app/k" in done.stdout) == (0, True), done.stdout
    db.wait_stopped()
    shutil.rmtree(path / "member")
    assert pykvctl(*words, "--data-dir", path).returncode == 0
    with pykvd.open(path) as db:
        assert db.get("app/k")


def test_opening_a_copy_of_a_daemon_directory_keeps_its_data_and_stored_max_txn_ops(path):
    with pykvd.open(path, pykvd.Config(max_txn_ops=7)) as db:
        db.put("k", "v")
    db.wait_stopped()
    with pykvd.open(copy := shutil.copytree(path, path.with_name("copy"))) as db:
        assert (db.get_text("k"), stored(copy)) == ("v", {"max_txn_ops": 7})


def test_a_copy_of_a_directory_with_backups_opens_once_its_config_names_an_archive_or_none(path):
    archive = str(path.with_name("archive"))
    with pykvd.open(path, pykvd.Config(backup_to=archive, auto_compaction_retention="9h")) as db:
        db.put("k", "v")
    db.wait_stopped()
    copy = shutil.copytree(path, path.with_name("copy"))
    with pytest.raises(pykvd.OpenError, match='backup_to=""'):
        pykvd.open(copy, pykvd.Config(log_level="debug"))
    assert stored(copy) == stored(path)
    with pytest.warns(RuntimeWarning, match="keeps its auto_compaction_retention"):
        db = pykvd.open(copy, pykvd.Config(backup_to=""))
    with db:
        assert (db.get_text("k"), stored(copy)) == ("v", {"auto_compaction_retention": "9h"})


@needs_root
def test_a_directory_mounted_at_two_paths_is_served_by_one_daemon(path):
    (other := path.with_name("mounted")).mkdir()

    def elsewhere(config):
        code = python(f"assert pykvd.open(path, {config}).get('k')", other)
        output("unshare", "-m", "sh", "-c", f'mount --bind {path} {other} && exec "$@"', "-", *code)

    with pykvd.open(path, pykvd.Config(wal_dir=path / "log")) as db:
        db.put("k", "v")
        elsewhere("pykvd.Config(wal_dir=path + '/log')")
        assert starts(path) == 1
        kill(path)
        elsewhere(None)
        assert (db.get_text("k"), stored(path)) == ("v", {"wal_dir": f"{other}/log"})


@needs_root
def test_open_works_on_a_group_writable_volume_owned_by_root():
    with tempfile.TemporaryDirectory(dir="/tmp") as volume:
        os.chown(volume, 0, 65534)
        os.chmod(volume, 0o2775)
        # The capability only lets it read a checkout in a private folder.
        caps = [f"--{kind}-caps=+dac_read_search" for kind in ("inh", "ambient")]
        nobody = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *caps)
        output(
            *nobody, *python("db = pykvd.open(path); db.put('k', ''); db.wait_stopped()", volume)
        )
        assert {os.stat(f"{volume}/{each}").st_mode & 0o777 for each in os.listdir(volume)} == {
            0o700
        }
