"""What a command has written is synced when it reports success."""

import errno
from pathlib import Path

import pytest

import pykvd
from tests.integration.pykvctl.runner import run_cli
from tests.unit.durability.commands import DATA, endpoint, inputs, run  # noqa: F401

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811


@pytest.mark.parametrize(
    "command",
    [
        "snapshot save out",
        "snapshot save out --format etcd",
        "snapshot convert {}/pykvd out",
        "snapshot convert {}/etcd out",
        "snapshot salvage {}/pykvd out",
        "snapshot restore {}/pykvd --data-dir out",
        "snapshot restore {}/etcd --data-dir out/with/parents",
        "snapshot restore {}/pykvd --data-dir out --wal-dir logs/of/member",
        "snapshot restore {}/pykvd --data-dir out --wal-dir out/member/own/log",
        "backup restore {}/archive --latest --data-dir out/with/parents",
        "export key out --format json",
        "init --dir out/cluster one.example",
    ],
)
def test_the_output_file_of_each_pykvctl_command_is_fsynced_before_the_command_succeeds(
    endpoint, inputs, disk, command
):
    run("--endpoints", endpoint, *(word.format(inputs) for word in command.split()))
    assert "out" in disk.names(disk.root)
    assert disk.unsynced() == []


def test_restore_into_a_freshly_created_empty_directory_leaves_nothing_unsynced(inputs, disk):
    Path("out").mkdir()
    run("snapshot", "restore", inputs / "pykvd", "--data-dir=out")
    assert disk.unsynced() == []


def test_the_removal_of_the_wal_after_a_failed_restore_is_synced(inputs, disk):
    def fail(path: Path) -> None:
        if path.name == "member" and "log" in disk.names(disk.root):
            raise OSError(errno.EIO, "the disk fails")

    disk.before_sync = fail
    with pytest.raises(AssertionError, match=r"the disk fails|input/output error"):
        run("snapshot", "restore", inputs / "pykvd", "--data-dir=out", "--wal-dir=log")
    assert "log" not in disk.names(disk.root)


def test_a_migration_syncs_the_data_directory_that_it_creates(endpoint, disk):
    # It ends after the restore, because the destination has other data.
    with pykvd.serve() as other:
        words = ["migrate-from", endpoint, "--data-dir=out/with/parents", "--until-level"]
        other.client().put("other", "value")
        output, _, _ = run_cli(["--endpoints", other.endpoint, *words], {}, b"")
    assert b"restored to out" in output
    assert disk.unsynced() == []


def test_an_offline_defragmentation_syncs_the_new_store(inputs, disk):
    run("snapshot", "restore", inputs / "pykvd", "--data-dir=out")
    run("defrag", "--data-dir=out")
    assert "2" in disk.names(Path("out/member/db"))
    assert disk.unsynced() == []


def test_renewed_certificates_and_the_copies_of_the_old_ones_are_synced(disk):
    run("init", "one.example")
    run("init", "--renew")
    assert "replaced" in disk.names(Path("pykvd-cluster"))
    assert disk.unsynced() == []


def test_pykvctl_auth_app_fsyncs_the_generated_password_file_before_creating_the_user(disk):
    users = []
    with pykvd.serve(pykvd.Config(bcrypt_cost=4), data_dir="../data", port=0) as server:
        disk.before_sync = lambda _: users.extend(server.client().auth.users())
        run("--endpoints", server.endpoint, "auth", "app", "shop", "shop/")
    assert disk.names(disk.root) == {"shop.password"}
    assert disk.unsynced() == users == []
