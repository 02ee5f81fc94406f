"""The usual ways to run pykvd, without the harness, which needs Linux. They pass on Linux too."""

import subprocess
import sys

import pykvd
from pykvd.client import AsyncClient, Client


def pykvctl(*words, cwd=None):
    return subprocess.check_output([sys.executable, "-m", "pykvctl", *words], cwd=cwd)


def test_the_server_process_keeps_its_data_after_a_kill_and_restart(tmp_path):
    def start():
        return subprocess.Popen([sys.executable, "-m", "pykvd"], cwd=tmp_path)

    for words, expected in ((("put", "k", "v"), b"OK\n"), (("get", "k"), b"k\nv\n")):
        with start() as server:
            try:
                assert pykvctl(*words, "--dial-timeout=60s", "--command-timeout=60s") == expected
            finally:
                server.kill()


async def test_the_sync_client_sees_a_put_of_the_async_client(pykvd_server):
    with Client(pykvd_server.endpoint) as client, client.watch("k") as watch:
        async with AsyncClient(pykvd_server.endpoint) as other, other.lock("lock"):
            await other.put("k", "v")
        assert watch.get(timeout=60).value == b"v"


def test_a_cluster_still_serves_reads_after_its_leader_is_killed(pykvd_cluster):
    with pykvd_cluster.client() as client:
        client.put("k", "v")
        pykvd_cluster.leader().kill()
        assert client.get_text("k", timeout=60) == "v"


def test_a_server_started_from_a_restored_snapshot_has_the_saved_keys(
    pykvd_server, etcd_client, tmp_path
):
    etcd_client.put("k", "v")
    pykvctl("snapshot", "save", "s.db", "--endpoints", pykvd_server.endpoint, cwd=tmp_path)
    pykvctl("snapshot", "restore", "s.db", "--data-dir", "new", cwd=tmp_path)
    with pykvd.serve(data_dir=tmp_path / "new") as server, server.client() as client:
        assert client.get_text("k") == "v"


def test_two_opens_of_one_directory_share_the_same_data(tmp_path):
    with pykvd.open(tmp_path / "db") as one, pykvd.open(tmp_path / "db") as other:
        one.put("k", "v")
        assert other.get_text("k") == "v"
