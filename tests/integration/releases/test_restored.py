"""A directory that 0.1.0 restored from a later snapshot keeps marks of the snapshot's cluster."""

import shutil
import subprocess
import sys

import pytest

import pykvd
from tests.harness import PYKVD, ServerError, running
from tests.harness.releases import released

pytestmark = pytest.mark.interop


def move_by_snapshot(server, pykvctl):
    """Stop the server, and put a directory that `pykvctl` restored in the place of its own."""
    file, peer = server.home / "saved.db", f"http://127.0.0.1:{server.peer_port}"
    subprocess.run([*pykvctl, f"--endpoints={server.url}", "snapshot", "save", file], check=True)
    assert server.stop() == 0
    shutil.rmtree(server.data)
    flags = [f"--initial-cluster=default={peer}", f"--initial-advertise-peer-urls={peer}"]
    flags += [f"--data-dir={server.data}", "--initial-cluster-token=restored"]
    subprocess.run([*pykvctl, "snapshot", "restore", file, *flags], check=True)


@pytest.mark.long
@pytest.mark.parametrize("old", ["0.1.0"], indirect=True)
def test_directory_restored_by_0_1_0_is_refused_with_migration_advice_that_keeps_all_keys(
    old, tmp_path
):
    *python, start = old.command
    with running(released("0.14.1", tmp_path), ["--hold-level"]) as server:
        with pykvd.Client(server.endpoint, timeout=30) as client:
            client.put("before", "the restore")
        move_by_snapshot(server, [*python, start.replace("pykvd.__main__", "pykvctl.__main__")])
        server.kind, server.flags = old, ()
        server.start()
        with pykvd.Client(server.endpoint, timeout=30) as client:
            client.put("after", "the restore")
        server.kill()

        server.kind = PYKVD
        with pytest.raises(ServerError, match=r"start 0\.1\.0 on it, save a snapshot, and restore"):
            server.start()

        server.kind = old
        server.start()
        move_by_snapshot(server, [sys.executable, "-m", "pykvctl"])
        server.kind = PYKVD
        server.start()
        with pykvd.Client(server.endpoint, timeout=30) as client:
            assert [each.key for each in client.range("", prefix=True)] == [b"after", b"before"]
