"""Directories that an earlier release has restored from the snapshot of a later one."""

import shutil
import subprocess
import sys

import pytest

import pykvd
from pykvd.store.mvcc.integrity.page_format import current_meta
from tests.harness import PYKVD, ServerError, running
from tests.harness.damage import store_file
from tests.harness.releases import released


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


def test_the_last_release_serves_a_store_and_a_snapshot_with_pages_of_16_kb(old):
    values = {f"key/{size}": bytes(size) for size in (0, 100, 3000, 8000, 9000, 40_000)}
    *python, start = old.command

    def check_and_write(server):
        with pykvd.Client(server.endpoint, timeout=30) as client:
            assert {key: client.get(key).value for key in values} == values
            client.put_many(values)
            client.maintenance.defragment()

    with running(PYKVD, ["--hold-level"]) as server:
        with pykvd.Client(server.endpoint, timeout=30) as client:
            client.put_many(values)
        move_by_snapshot(server, [*python, start.replace("pykvd.__main__", "pykvctl.__main__")])
        for kind in (old, PYKVD):
            server.kind = kind
            server.start()
            check_and_write(server)
            assert server.stop() == 0
        file = store_file(server.data)
        with file.open("rb") as opened:
            assert current_meta(file, opened.fileno()).page_size == 16384
