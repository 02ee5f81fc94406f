"""Root runs the offline tools on the files of a service's user."""

import errno
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import pykvd
from pykvd.server.forming.rejoining import set_aside
from pykvd.store.datadir.directory import Directory
from tests.harness import wait_until
from tests.integration.daemon.disks import has_backup, needs_root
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
def test_offline_commands_run_by_root_preserve_file_ownership(home, command):
    (home / "data/member/LOCK").unlink()
    status, err = run(command)
    assert (status, owners(home)) == (0, {USER}), err


def test_restore_by_root_into_a_root_owned_directory_gives_files_to_the_old_members_owner(home):
    os.chown("data", 0, 0)
    os.rename("data/member", "data/member.set-aside-1")
    assert run("snapshot restore ../backup.db --data-dir=data")[0] == 0
    assert (owners(home / "data/member"), os.stat("data").st_uid) == ({USER}, 0)


def test_a_restore_by_root_keeps_the_owner_of_a_separate_wal_dir(home):
    os.rename("data/member/wal", "../wal")
    assert run("snapshot restore ../backup.db --data-dir=data --wal-dir=../wal --replace")[0] == 0
    assert owners(home.parent / "wal") == {USER}


def test_a_restore_by_root_keeps_the_owner_of_a_pykvd_open_directory(home):
    pykvd.open("app").wait_stopped()
    give(home)
    status, err = run("snapshot restore ../backup.db --data-dir=app --replace")
    assert (status, owners(home)) == (0, {USER}), err


def test_renewing_or_adding_certificates_as_root_preserves_the_cluster_folders_owner(home):
    assert run("init --dir=cluster 127.0.0.1")[0] == 0
    give(home)
    for flags in ("--renew", "--user-cert=app"):
        status, err = run(f"init --dir=cluster {flags}")
        assert (status, owners(home)) == (0, {USER}), err


@pytest.mark.parametrize("command", ["salvage data/member/db/1/data.mdb", "convert ../backup.db"])
def test_snapshot_convert_or_salvage_run_as_root_leaves_the_new_file_owned_by_root(home, command):
    assert run(f"snapshot {command} copy.db")[0] == 0
    assert (owners(home / "copy.db"), owners(home / "data")) == ({(0, 0)}, {USER})


@pytest.mark.parametrize("command", ["snapshot save", "export k"])
def test_root_overwriting_a_users_file_keeps_its_owner_except_in_a_world_writable_directory(
    home, command
):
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
def test_offline_commands_as_root_refuse_a_users_symlink_to_root_owned_files(
    home, made, command, name
):
    def state():
        return {path: (path.stat().st_uid, path.stat().st_mtime_ns) for path in roots.rglob("*")}

    roots, link = Path(shutil.copytree(made / "data", "../roots")).resolve(), home / "data" / name
    link.rename(home / "moved")
    link.symlink_to(roots / name)
    give(home)
    before = state()
    status, err = run(command)
    assert (status, "root does not follow it" in err, state()) == (1, True, before)


def test_defrag_as_root_follows_a_users_symlink_to_that_users_own_files(home):
    os.rename("data/member/db", "disk")
    Path("data/member/db").symlink_to(home / "disk")
    give(home)
    assert (run("defrag --data-dir=data")[0], owners(home)) == (0, {USER})


@pytest.mark.parametrize("command", ["snapshot save", "export k"])
def test_saving_as_root_refuses_a_users_symlink_to_a_root_owned_file(home, command):
    Path("../roots").write_text("kept")
    Path("saved").symlink_to("../roots")
    give(home)
    with pykvd.serve() as server:
        status, err = run(f"--endpoints={server.endpoint} {command} saved")
    assert (status, Path("../roots").read_text()) == (1, "kept")
    assert "root does not follow it" in err


@pytest.fixture(scope="module")
def endpoint():
    with pykvd.serve() as server:
        yield server.endpoint


@pytest.fixture(params=["snapshot save", "snapshot save --format=etcd", "export k"])
def save(request, endpoint):
    return lambda name: run(f"--endpoints={endpoint} {request.param} {name}")


@pytest.fixture
def disk(home):
    """A folder of root's, to which the user's link `linked` leads."""
    (disk := home.parent / "disk").mkdir()
    Path("linked").symlink_to(disk)
    give(home)
    return disk


@pytest.mark.parametrize("user", [0, USER[0], 12345])
def test_root_can_repeatedly_save_snapshots_into_a_symlinked_folder(disk, save, user):
    os.chown(disk, user, user)
    (disk / "monday").mkdir()
    for name in ("latest", "latest", "monday/saved"):
        status, err = save(f"linked/{name}")
        assert (status, owners(disk / name)) == (0, {(0, 0)}), err


@pytest.mark.parametrize("command", ["salvage data/member/db/1/data.mdb", "convert ../backup.db"])
def test_snapshot_convert_or_salvage_run_as_root_can_write_into_a_symlinked_folder(disk, command):
    assert (run(f"snapshot {command} linked/copy.db")[0], os.listdir(disk)) == (0, ["copy.db"])


def test_root_can_repeatedly_save_through_a_symlink_into_the_users_own_folder(home, save):
    Path("latest").symlink_to("data/saved")
    give(home)
    assert [save("latest")[0] for _ in range(2)] == [0, 0]


def test_saving_as_root_refuses_a_users_symlink_leading_to_a_third_users_file(disk, save):
    (disk / "saved").write_text("kept")
    os.chown(disk / "saved", 12345, 12345)
    status, err = save("linked/saved")
    assert (status, "root does not follow it" in err) == (1, True), err
    assert [each.read_text() for each in disk.iterdir()] == ["kept"]


@pytest.mark.parametrize("flags", ["--data-dir=linked/new", "--data-dir=new --wal-dir=linked/wal"])
def test_restoring_as_root_refuses_a_users_symlink_to_a_third_users_directory(disk, flags):
    os.chown(disk, 12345, 12345)
    status, err = run(f"snapshot restore ../backup.db {flags}")
    assert (status, "root does not follow it" in err, os.listdir(disk)) == (1, True, [])


def test_restore_as_root_refuses_a_wal_dir_behind_a_users_symlink_even_if_root_owns_the_data(disk):
    os.rename("linked", "data/logs")
    os.chown("data/member", 0, 0)
    _, err = run("snapshot restore ../backup.db --data-dir=data --wal-dir=data/logs/wal --replace")
    assert ("root does not follow it" in err, os.listdir(disk)) == (True, [])


def test_root_follows_a_symlinked_parent_of_its_own_data_directory(disk):
    restore = "snapshot restore ../backup.db --data-dir=linked/new --wal-dir=linked/wal"
    for command in (
        restore,
        f"{restore} --replace",
        "snapshot status linked/new/member/snap/db",
        "defrag --data-dir=linked/new",
    ):
        status, err = run(command)
        assert (status, owners(disk)) == (0, {(0, 0)}), err


def test_defrag_as_root_via_a_symlink_chowns_a_root_owned_store_to_the_data_directorys_owner(home):
    Path("linked").symlink_to("data")
    give(home)
    os.chown("data/member/db/1/data.mdb", 0, 0)
    assert (run("defrag --data-dir=linked")[0], owners(home)) == (0, {USER})


@pytest.fixture
def chowns(home, monkeypatch):
    """Refuses each change of an owner, and lists them."""

    def refuse(file, *_, **__):
        tried.append(file)
        raise OSError(errno.EPERM, "Operation not permitted", file)

    tried = []
    for name in ("chown", "fchown"):
        monkeypatch.setattr(os, name, refuse)
    return tried


@pytest.mark.parametrize(
    "command",
    [
        "defrag --data-dir=data",
        "snapshot restore ../backup.db --data-dir=data --replace",
        "snapshot restore ../backup.db --data-dir=new --wal-dir=logs/wal",
        "backup restore ../archive --latest --data-dir=new/data",
        "init --dir=empty 127.0.0.1",
    ],
)
def test_root_without_chown_permission_succeeds_and_prints_the_chown_command_to_run(
    home, chowns, command
):
    os.mkdir("empty")
    give(home)
    status, err = run(command)
    assert (status, bool(chowns)) == (0, True), err
    (advice,) = re.findall("Warning: .*`(chown .*)`", err)
    subprocess.run(["sh", "-c", advice], check=True)
    assert owners(home) == {USER}


def test_a_server_running_as_root_never_calls_chown(home, chowns):
    os.unlink("data/member/LOCK")
    os.rename("data/member/wal", "wal")
    config = pykvd.Config(wal_dir="wal")
    with pykvd.serve(config, data_dir="data", port=None) as server, server.client() as client:
        client.lease(60)
    set_aside(Directory.of(home / "data", home / "wal"), OSError("to rejoin"))
    with pykvd.serve_cluster(1, data_dir=home):
        assert chowns == []
