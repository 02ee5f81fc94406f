"""Root runs the offline tools on the files of a service's user."""

import os
import shutil
from pathlib import Path

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.daemon.test_places import has_backup, needs_root
from tests.integration.pykvctl.runner import run_cli

pytestmark = needs_root
USER = (2379, 2380)


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    home = tmp_path_factory.mktemp("made")
    config = pykvd.Config(backup_to=str(home / "archive"))
    with pykvd.serve(config, data_dir=home / "data", port=0) as server, server.client() as client:
        client.put("k", "v")
        wait_until(lambda: has_backup(config.backup_to), "the first backup")
        client.maintenance.save_snapshot(home / "backup.db")
    return home


@pytest.fixture
def home(made, tmp_path, monkeypatch):
    """The user's directory, with a member in `data`; the backups are root's, and outside."""
    home = tmp_path / "home"
    shutil.copytree(made / "data", home / "data")
    shutil.copy(made / "backup.db", tmp_path)
    (tmp_path / "archive").symlink_to(made / "archive")
    give(home)
    monkeypatch.chdir(home)
    return home


def give(top):
    for path in (top, *top.rglob("*")):
        os.lchown(path, *USER)


def owners(top):
    return {(each.lstat().st_uid, each.lstat().st_gid) for each in (top, *top.rglob("*"))}


def run(command):
    _, err, status = run_cli(command.split(), {})
    return status, err.decode()


@pytest.mark.parametrize(
    "command",
    [
        "defrag --data-dir=data",
        "verify --data-dir=data",
        "migrate --data-dir=data --target-version=3.6",
        "snapshot restore ../backup.db --data-dir=data --replace",
        "snapshot restore ../backup.db --data-dir=data --replace --wal-dir=logs/wal",
        "snapshot restore ../backup.db --data-dir=new/data",
        "backup restore ../archive --latest --data-dir=data --replace",
    ],
)
def test_the_files_keep_their_owner(home, command):
    (home / "data/member/LOCK").unlink()
    status, err = run(command)
    assert (status, owners(home)) == (0, {USER}), err


def test_a_volume_of_roots_gets_the_owner_of_its_earlier_member(home):
    os.chown("data", 0, 0)
    os.rename("data/member", "data/member.set-aside-1")
    assert run("snapshot restore ../backup.db --data-dir=data")[0] == 0
    assert (owners(home / "data/member"), os.stat("data").st_uid) == ({USER}, 0)


def test_a_log_elsewhere_keeps_its_owner(home):
    os.rename("data/member/wal", "../wal")
    assert run("snapshot restore ../backup.db --data-dir=data --wal-dir=../wal --replace")[0] == 0
    assert owners(home.parent / "wal") == {USER}


def test_a_directory_of_open_keeps_its_owner(home):
    pykvd.open("app").wait_stopped()
    give(home)
    status, err = run("snapshot restore ../backup.db --data-dir=app --replace")
    assert (status, owners(home)) == (0, {USER}), err


def test_the_folder_of_a_cluster_keeps_its_owner(home):
    assert run("init --dir=cluster 127.0.0.1")[0] == 0
    give(home)
    for flags in ("--renew", "--user-cert=app"):
        status, err = run(f"init --dir=cluster {flags}")
        assert (status, owners(home)) == (0, {USER}), err


@pytest.mark.parametrize("command", ["salvage data/member/db/1/data.mdb", "convert ../backup.db"])
def test_a_new_copy_of_a_store_stays_roots(home, command):
    assert run(f"snapshot {command} copy.db")[0] == 0
    assert (owners(home / "copy.db"), owners(home / "data")) == ({(0, 0)}, {USER})


@pytest.mark.parametrize("command", ["snapshot save", "export k"])
def test_saved_files_are_roots_unless_they_replace_one_in_a_private_directory(home, command):
    with pykvd.serve() as server:
        assert run(f"--endpoints={server.endpoint} {command} saved")[0] == 0
        assert os.stat("saved").st_uid == 0
        give(home)
        assert run(f"--endpoints={server.endpoint} {command} saved")[0] == 0
        assert owners(home) == {USER}
        home.chmod(0o1777)
        assert run(f"--endpoints={server.endpoint} {command} saved")[0] == 0
        assert os.stat("saved").st_uid == 0


@pytest.mark.parametrize(
    "command",
    ["defrag --data-dir=data", "snapshot restore ../backup.db --data-dir=data --replace"],
)
@pytest.mark.parametrize("name", ["", "member", "member/LOCK", "member/db", "member/db/1/data.mdb"])
def test_a_link_to_roots_files_is_not_followed(home, made, command, name):
    def state():
        return {path: (path.stat().st_uid, path.stat().st_mtime_ns) for path in roots.rglob("*")}

    roots, link = Path(shutil.copytree(made / "data", "../roots")).resolve(), home / "data" / name
    link.rename(home / "moved")
    link.symlink_to(roots / name)
    give(home)
    before = state()
    status, err = run(command)
    assert (status, "root does not follow it" in err, state()) == (1, True, before)


def test_a_link_to_the_users_own_files_is_followed(home):
    os.rename("data/member/db", "disk")
    Path("data/member/db").symlink_to(home / "disk")
    give(home)
    assert (run("defrag --data-dir=data")[0], owners(home)) == (0, {USER})


@pytest.mark.parametrize("command", ["snapshot save", "export k"])
def test_nothing_is_saved_through_a_link_to_roots_file(home, command):
    Path("../roots").write_text("kept")
    Path("saved").symlink_to("../roots")
    give(home)
    with pykvd.serve() as server:
        status, err = run(f"--endpoints={server.endpoint} {command} saved")
    assert (status, Path("../roots").read_text()) == (1, "kept")
    assert "root does not follow it" in err
