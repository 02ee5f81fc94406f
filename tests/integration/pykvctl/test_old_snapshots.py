"""A snapshot of a member that may be behind is saved, with a warning."""

import asyncio
import warnings

import pytest

import pykvd
from tests.harness import ETCD, free_port, running, wait_until
from tests.integration.pykvctl.conftest import installed_kinds
from tests.integration.pykvctl.runner import run_cli

OLD = "the snapshot may be old"


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """A busy machine must not cause a warning."""
    monkeypatch.setattr("pykvd.client.services.snapshots.CONFIRM_S", 60)


def by_command(*flags):
    def save(endpoint, file):
        words = [f"--endpoints={endpoint}", "snapshot", "save", str(file), *flags]
        out, err, status = run_cli(words, {})
        assert (status, out.startswith(b"Snapshot saved at")) == (0, True), err
        return f"Warning: {OLD}: {endpoint}" in err.decode()

    return save


def by_library(download):
    def save(endpoint, file):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            file.write_bytes(download(endpoint))
        return any(OLD in str(each.message) for each in caught)

    return save


def blocking(endpoint):
    with pykvd.Client(endpoint) as client:
        return b"".join(client.maintenance.snapshot())


async def asynchronous(endpoint):
    async with pykvd.AsyncClient(endpoint) as client:
        return b"".join([each async for each in client.maintenance.snapshot()])


WAYS = {
    "command": by_command(),
    "etcd's format": by_command("--format=etcd"),
    "blocking": by_library(blocking),
    "asyncio": by_library(lambda endpoint: asyncio.run(asynchronous(endpoint))),
}


def warned(endpoint, folder):
    """The ways that give a warning; each must save a whole file."""
    found = {name for name, save in WAYS.items() if save(endpoint, folder / name)}
    for name in WAYS:
        assert run_cli(["snapshot", "verify", str(folder / name)], {})[2] == 0
    return found


def test_a_snapshot_from_a_partitioned_member_warns_that_it_may_be_stale(tmp_path, caplog):
    with pykvd.serve_cluster(3) as cluster:
        leader = cluster.leader()
        lonely, other = (each for each in cluster.members if each is not leader)
        assert warned(lonely.endpoint, tmp_path) == set()
        cluster.partition([lonely], [leader, other])
        with lonely.client() as client:
            wait_until(lambda: not client.maintenance.status().leader, "no leader")
        assert warned(lonely.endpoint, tmp_path) == set(WAYS)
        with warnings.catch_warnings(record=True) as shown:
            warnings.simplefilter("error")
            caplog.clear()
            assert blocking(lonely.endpoint)
        assert OLD in caplog.text
        assert OLD in str(shown[0].message)


def test_a_snapshot_from_a_just_partitioned_leader_warns_that_it_may_be_stale(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("pykvd.client.services.snapshots.CONFIRM_S", 0.1)
    with pykvd.serve_cluster(3) as cluster:
        leader = cluster.leader()
        cluster.partition([leader], [each for each in cluster.members if each is not leader])
        assert WAYS["command"](leader.endpoint, tmp_path / "first")


@pytest.mark.skipif(not ETCD.installed(), reason="needs etcd")
@pytest.mark.filterwarnings("ignore:the cluster has no majority")
def test_a_snapshot_from_an_etcd_without_a_quorum_warns_that_it_may_be_stale(tmp_path, monkeypatch):
    with running(ETCD) as server:
        assert warned(server.endpoint, tmp_path) == set()
        with pykvd.Client(server.endpoint) as client:
            client.cluster.add([f"http://127.0.0.1:{free_port()}"])
        monkeypatch.setattr("pykvd.client.services.snapshots.CONFIRM_S", 0.2)
        assert warned(server.endpoint, tmp_path) == set(WAYS)


@pytest.mark.parametrize("kind", installed_kinds(), ids=lambda kind: kind.name)
def test_snapshot_save_with_auth_enabled_gives_no_false_staleness_warning(kind, tmp_path):
    with running(kind, ["--bcrypt-cost=4"]) as server:
        for line in (
            "user add root:secret",
            "user add backup:secret",
            "user add app:secret",
            "role add root",
            "user grant-role root root",
            "user grant-role backup root",
            "auth enable",
        ):
            assert run_cli([f"--endpoints={server.endpoint}", *line.split()], {})[2] == 0
        assert not by_command("--user=backup:secret")(server.endpoint, tmp_path / "file")
        words = [f"--endpoints={server.endpoint}", "--user=app:secret", "snapshot", "save", "-"]
        _, err, status = run_cli(words, {})
        assert (status, b"permission denied" in err, b"Warning" in err) == (5, True, False)
