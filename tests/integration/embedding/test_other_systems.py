"""macOS, by taking Linux's names away; machines with another layout; both distributions."""

import subprocess
import sys

import pytest

import pykvd
from pykvd.offline.restore import snapshot_status

AS_ON_MACOS = """
import fcntl, os, socket, sys
from pathlib import Path
import uvloop  # compiled for Linux

vars(os).pop("RWF_DSYNC", None)  # a Python that was built on an old Linux lacks it too
del os.fdatasync, os.posix_fallocate, os.posix_fadvise, fcntl.F_SETPIPE_SZ
del socket.SOCK_CLOEXEC, socket.TCP_USER_TIMEOUT
fcntl.F_FULLFSYNC, synced = 51, set()
fsync, os.fsync = os.fsync, None

def full_fsync(descriptor, command):
    assert command == 51
    fsync(descriptor)
    synced.add(Path(os.readlink(f"/proc/self/fd/{descriptor}")).suffix)

fcntl.fcntl = full_fsync

import pykvd
from pykvd.store.datadir.disk_errors import _disk_shortage
from pykvd.common.systemd import READY, notify

with pykvd.serve(data_dir="data") as server, server.client() as client:
    synced.clear()
    client.put("k", "v")
    assert ".wal" in synced, synced
    client.maintenance.defragment()
    assert b"".join(client.maintenance.snapshot())
    server.restart()
    assert client.get_text("k") == "v"
assert _disk_shortage(Path("data")) == ""
os.environ["NOTIFY_SOCKET"] = "/nowhere"
assert not notify(READY)
"""


def test_the_server_runs_without_linux_only_calls(tmp_path):
    command = [sys.executable, "-c", AS_ON_MACOS]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_a_big_endian_machine_is_refused_with_an_error_that_names_its_byte_order(
    tmp_path, monkeypatch
):
    with pykvd.serve(data_dir=tmp_path / "data") as server, server.client() as client:
        (tmp_path / "snapshot").write_bytes(b"".join(client.maintenance.snapshot()))
    monkeypatch.setattr("pykvd.common.system.sys", type("sys", (), {"byteorder": "big"}))
    with pytest.raises(Exception, match="64-bit big-endian machine"):
        snapshot_status(tmp_path / "snapshot")
    for name in ("data", "new"):
        refused = pytest.raises(OSError, match="64-bit big-endian machine")
        with refused, pykvd.serve(data_dir=tmp_path / name):
            pass
    assert not (tmp_path / "new").exists()


def test_using_pykvd_fails_if_both_pykvd_and_pykvd_client_are_installed(tmp_path):
    (tmp_path / "pykvd").symlink_to(pykvd.__path__[0])
    for name in ("pykvd-0.3.0.dist-info", "pykvd_client-0.2.0.dist-info"):
        (tmp_path / name).mkdir()
    command = [sys.executable, "-c", "import sys; sys.path.insert(0, ''); import pykvd"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "both pykvd and pykvd-client are installed" in done.stderr
    command[2] = f"import pytest; {command[2]}.testing.plugin; print('loaded'); pykvd.Client"
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "loaded\n"
    assert "both pykvd and pykvd-client are installed" in done.stderr
