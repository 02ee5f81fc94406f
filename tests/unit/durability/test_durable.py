"""`pykvd.common.durable` on unusual and failing file systems, and the lint rule that demands it."""

import errno
import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from pykvd.common import durable
from pykvd.common.system import sync_data
from pykvd.store.wal import Wal, WalFailed

LINT = Path(__file__).parents[3] / "scripts" / "lint_renames.py"


def fail_syncs(disk, of, number: int) -> None:
    def fail(path: Path) -> None:
        if of(path):
            raise OSError(number, os.strerror(number))

    disk.before_sync = fail


@pytest.mark.parametrize("number", [errno.EIO, errno.EINVAL, errno.EACCES])
def test_a_file_that_cannot_be_synced_leaves_the_old_one(disk, number):
    durable.write_file(Path("file"), b"old")
    fail_syncs(disk, Path.is_file, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        durable.write_file(Path("file"), b"new")
    assert {each.name: each.read_bytes() for each in disk.root.iterdir()} == {"file": b"old"}


def test_a_failed_sync_of_the_directory_is_an_error(disk):
    fail_syncs(disk, Path.is_dir, errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        durable.write_file(Path("file"), b"new")


def test_a_file_system_without_directory_syncs_takes_files_but_no_log(disk):
    fail_syncs(disk, Path.is_dir, errno.EINVAL)
    durable.make_directory(Path("new"))
    durable.write_file(Path("new/file"), b"new")
    assert disk.unsynced(Path("new/file")) == []
    with pytest.raises(WalFailed):
        Wal.create(Path("log"), b"")


def test_an_unreadable_directory_is_synced_with_its_file_system(tmp_path, monkeypatch):
    def refusing(path, *args, real=os.open):  # modes would not stop root
        if path == tmp_path:
            raise PermissionError(errno.EACCES, "Permission denied", path)
        return real(path, *args)

    synced = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refusing)
        patch.setattr(os, "sync", lambda: synced.extend(os.listdir(tmp_path)))
        durable.write_file(tmp_path / "file", b"new")
    assert synced == ["file"]


def test_a_leftover_does_not_pass_on_its_mode(disk):
    Path("key.tmp").touch()
    Path("key.tmp").chmod(0o666)
    durable.write_file(Path("key"), b"secret", 0o600)
    assert Path("key").stat().st_mode & 0o777 == 0o600
    assert disk.names(disk.root) == {"key"}


def test_macos_flushes_the_cache_of_the_drive(monkeypatch):
    calls = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda *args: calls.append(args))
    sync_data(7)
    assert calls == [(7, 51)]


def test_the_lint_rule_finds_bare_renames(tmp_path):
    bad = [
        "os.rename(a, b)",
        "os.replace(a, b)",
        "shutil.move(a, b)",
        "from os import replace",
        "import os as system; system.replace(a, b)",
        "(a / 'name').rename(b)",
        "a.replace(b)",
        "a.replace(target=b)",
        "Path.replace(a, b)",
        "to_thread(a.replace, b)",
    ]
    good = ["durable.rename(a, b)", "text.replace(a, b)", "now.replace(hour=0)", "replace(a, b=1)"]
    lines = bad + good
    (tmp_path / "code.py").write_text("\n".join(lines))
    done = subprocess.run(
        [sys.executable, LINT, "."], cwd=tmp_path, capture_output=True, check=False
    )
    assert done.returncode == 1
    assert {lines[int(each.split(b":")[1]) - 1] for each in done.stderr.splitlines()} == set(bad)
