"""A start or a restore meets files that an operator has copied, linked, or named by mistake."""

import errno
import fcntl
import os
import shutil

import pytest

import pykvd
from pykvd.common.corruption import DamagedError
from pykvd.offline.directory import stopped_member
from pykvd.offline.restore import RestoreError, Target, restore
from pykvd.offline.verify import verify


def names(directory):
    return {each.name for each in directory.iterdir()}


def serving(data, **settings):
    return pykvd.serve(pykvd.Config(**settings), data_dir=data, port=None)


def write(data, value, **settings):
    with serving(data, **settings) as server, server.client() as client:
        client.put("key", value)


def read(data, **settings):
    with serving(data, **settings) as server, server.client() as client:
        return client.get("key").value


@pytest.mark.parametrize("stray", ["of another cluster", "torn"])
def test_a_start_that_refuses_a_stray_store_keeps_the_real_one_and_names_both(tmp_path, stray):
    write(tmp_path / "data", "real")
    write(tmp_path / "other", "other", initial_cluster_token="other")
    db = tmp_path / "data/member/db"
    shutil.copytree(tmp_path / "other/member/db/1", db / "20270104")
    if stray == "torn":
        (db / "20270104/data.mdb").write_bytes(b"torn" * 4096)

    with pytest.raises(DamagedError, match=f"if {db}/20270104 is a copy, move it out of {db}, "):
        read(tmp_path / "data")

    with stopped_member(tmp_path / "data") as member:
        (note,) = (each.text for each in verify(member).findings if each.file == str(db / "1"))
    assert note.startswith(f"if {db}/20270104 is your copy, this is the real store")

    shutil.rmtree(db / "20270104")
    assert read(tmp_path / "data") == b"real"


def test_a_start_removes_the_stores_that_a_killed_defragmentation_has_left(tmp_path):
    write(tmp_path, "real")
    db = tmp_path / "member/db"
    for name in ("2", "3.tmp"):
        shutil.copytree(db / "1", db / name)

    assert read(tmp_path) == b"real"
    assert names(db) == {"2"}


def test_a_restore_refuses_the_log_of_a_running_member_and_changes_nothing(old, tmp_path):
    wal = tmp_path / "wal"
    restore(old.file, Target(data_dir=tmp_path / "rehearsal"))
    with (
        serving(tmp_path / "production", wal_dir=str(wal)) as server,
        server.client() as client,
    ):
        before = names(wal), names(tmp_path / "rehearsal")
        with pytest.raises(RestoreError, match=f"log in {wal} is in use.*check --wal-dir"):
            restore(old.file, Target(data_dir=tmp_path / "rehearsal", wal_dir=wal, replaces=True))
        assert (names(wal), names(tmp_path / "rehearsal")) == before
        client.put("key", "later")
    assert read(tmp_path / "production", wal_dir=str(wal)) == b"later"


@pytest.mark.parametrize("is_fresh", [True, False])
def test_a_copy_of_a_data_directory_cannot_start_on_the_log_of_its_running_original(
    tmp_path, is_fresh
):
    wal = str(tmp_path / "wal")
    if not is_fresh:
        write(tmp_path / "original", "real", wal_dir=wal)
    with serving(tmp_path / "original", wal_dir=wal):
        shutil.copytree(tmp_path / "original", tmp_path / "copy")
        with pytest.raises(pykvd.DataDirLockedError, match=wal):
            read(tmp_path / "copy", wal_dir=wal)


def test_the_lock_of_a_separate_log_needs_no_file(tmp_path):
    """A file would need space, and a start by root would leave it to root."""
    write(tmp_path / "data", "real", wal_dir=str(tmp_path / "wal"))
    assert {each.suffix for each in (tmp_path / "wal").iterdir()} == {".wal"}


def test_a_member_starts_with_its_log_on_a_file_system_without_locks(tmp_path, monkeypatch):
    wal, flock = tmp_path / "wal", fcntl.flock

    def refusing(descriptor, operation):
        if any(os.path.samestat(os.fstat(descriptor), e.stat()) for e in (wal, *wal.iterdir())):
            raise OSError(errno.ENOLCK, "no locks available")
        flock(descriptor, operation)

    write(tmp_path / "data", "real", wal_dir=str(wal))
    monkeypatch.setattr(fcntl, "flock", refusing)
    assert read(tmp_path / "data", wal_dir=str(wal)) == b"real"


def test_a_restore_replaces_the_separate_log_of_a_stopped_member_without_a_word_on_it(
    old, tmp_path
):
    wal = tmp_path / "wal"
    write(tmp_path / "data", "replaced", wal_dir=str(wal))
    warnings = []

    target = Target(data_dir=tmp_path / "data", wal_dir=wal, replaces=True)
    restore(old.file, target, warn=warnings.append)

    assert warnings == []
    assert list((wal / "set-aside-1").glob("*.wal"))


def test_a_restore_over_a_symlinked_log_says_where_the_old_and_the_new_log_are(old, tmp_path):
    data, disk = tmp_path / "data", tmp_path / "fast-disk"
    write(data, "replaced")
    shutil.move(data / "member/wal", disk)
    (data / "member/wal").symlink_to(disk)
    warnings = []

    restore(old.file, Target(data_dir=data, replaces=True), warn=warnings.append)

    (warning,) = warnings
    assert f"the old log is in {disk}/set-aside-1, and the new log in {data}/member/wal" in warning
    assert read_aside(data, disk / "set-aside-1") == b"replaced"


def read_aside(data, wal):
    (data / "member").rename(data / "restored")
    (data / "member.set-aside-1").rename(data / "member")
    return read(data, wal_dir=str(wal))
