"""`durable` on unusual and failing file systems, and the lint rule that demands it."""

import errno
import fcntl
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pykvd.common.files import durable
from pykvd.common.system import sync_data
from pykvd.store.wal import Wal, WalFailed

LINT = Path(__file__).parents[3] / "scripts" / "lint_files.py"


def fail_syncs(disk, of, number: int) -> None:
    def fail(path: Path) -> None:
        if of(path):
            raise OSError(number, os.strerror(number))

    disk.before_sync = fail


@pytest.mark.parametrize("number", [errno.EIO, errno.EINVAL, errno.EACCES])
def test_a_failed_fsync_during_an_atomic_write_raises_and_keeps_the_old_file(disk, number):
    durable.write_file(Path("file"), b"old")
    fail_syncs(disk, Path.is_file, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        durable.write_file(Path("file"), b"new")
    assert {each.name: each.read_bytes() for each in disk.root.iterdir()} == {"file": b"old"}


def test_a_failed_sync_of_the_directory_is_an_error(disk):
    fail_syncs(disk, Path.is_dir, errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        durable.write_file(Path("file"), b"new")


def test_if_directory_fsync_is_unsupported_plain_writes_succeed_but_wal_creation_fails(disk):
    fail_syncs(disk, Path.is_dir, errno.EINVAL)
    durable.make_directory(Path("new"))
    durable.write_file(Path("new/file"), b"new")
    assert disk.unsynced(Path("new/file")) == []
    with pytest.raises(WalFailed):
        Wal.create(Path("log"), b"")


def test_a_directory_that_cannot_be_opened_for_fsync_falls_back_to_os_sync(tmp_path, monkeypatch):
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


@pytest.mark.parametrize("is_directory", [False, True])
@pytest.mark.parametrize(
    ("host", "has_ended", "idle_s", "stays"),
    [
        ("this", False, 0, True),
        ("this", True, 0, False),
        ("this", False, 4000, False),  # the process ID was used again
        ("other", True, 3000, True),  # its process IDs mean nothing here
        ("other", False, 4000, False),
    ],
)
def test_an_atomic_write_deletes_temporary_files_of_dead_or_idle_writers_and_no_other_files(
    tmp_path, monkeypatch, is_directory, host, has_ended, idle_s, stays
):
    with monkeypatch.context() as patch:
        if host == "other":
            patch.setattr(os, "uname", lambda: os.uname_result(["other"] * 5))
        if has_ended:
            with subprocess.Popen(["true"]) as ended:
                patch.setattr(os, "getpid", lambda: ended.pid)
        part = durable.part_for(tmp_path / "yesterday")
    written = part / "db" / "data" if is_directory else part
    foreign = [tmp_path / x for x in ("key.tmp", "key.part", f"{part.name}.kept")]
    written.parent.mkdir(parents=True, exist_ok=True)
    for each in (written, *foreign):
        each.touch()
    for each in tmp_path.rglob("*"):
        os.utime(each, (0, time.time() - idle_s if each == written else 0))
    durable.write_file(tmp_path / "key", b"secret", 0o600)
    assert set(tmp_path.iterdir()) == {tmp_path / "key", *foreign, *[part] * stays}
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600


def test_sync_data_uses_f_fullfsync_on_macos(monkeypatch):
    calls = []
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", lambda *args: calls.append(args))
    sync_data(7)
    assert calls == [(7, 51)]


def test_lint_flags_file_renames_that_bypass_the_fsyncing_rename_helper(tmp_path):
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


def test_lint_refuses_direct_os_open_calls_in_modules_that_run_on_windows(tmp_path):
    lines = ["import os", "os.open(a, b)", "from os import open", "os.open(a, os.O_BINARY)"]
    for folder in ("pykvctl/commands", "pykvd/common/files", "pykvd/store"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "code.py").write_text("\n".join([*lines, "path.open()"]))
    done = subprocess.run(
        [sys.executable, LINT, "."], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert {each.split(": ")[0] for each in done.stderr.splitlines()} == {
        f"{folder}/code.py:{line}"
        for folder in ("pykvctl/commands", "pykvd/common/files")
        for line in (2, 3)
    }


def test_lint_refuses_unrelated_assignments_in_one_statement_but_allows_swaps_and_unpacking(
    tmp_path,
):
    lines = ["a, b = 1, 2", "c.a, c.b = f(), c", "a, b = b, a", "old, c.a = c.a, 0", "a, b = f()"]
    (tmp_path / "code.py").write_text("\n".join(lines))
    done = subprocess.run(
        [sys.executable, LINT, "."], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert [each.split(": ")[0] for each in done.stderr.splitlines()] == ["code.py:1", "code.py:2"]
