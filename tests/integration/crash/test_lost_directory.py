"""A member whose files are removed, moved or replaced while it runs."""

import os
import shutil
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

import pykvd
from pykvd.client import EtcdError
from pykvd.common.levels import HIGHEST
from pykvd.server import running
from pykvd.server.running import RunningMember
from pykvd.store.datadir.storage import open_storage
from tests.harness import free_port, wait_until
from tests.harness.files import contents, swap_for_copy
from tests.harness.server import PYKVD, Server, log_lines

PARTS = [
    "data",
    "data/member",
    "data/member/db",
    "data/member/db/1",
    "data/member/db/1/data.mdb",
    "data/member/wal",
    "data/member/wal/*.wal",
    "log",
    "log/*.wal",
]


@pytest.fixture(autouse=True)
def _quickly(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(open_storage.__kwdefaults__, "segment_bytes", 4096)
    monkeypatch.setattr("pykvd.common.files.pinned_paths.CHECK_S", 0.01)


@pytest.fixture(params=["with /proc", "without"])
def _unnoticed(request, monkeypatch):
    """The time between two checks lasts for the whole test."""
    monkeypatch.setattr("pykvd.common.files.pinned_paths.CHECK_S", 1000)
    if request.param == "without":
        monkeypatch.setattr("pykvd.common.files.pinned_paths.DESCRIPTORS", "/nowhere")


def member(part="", **options):
    options = {"listen_peer_urls": (), "wal_dir": "log" * part.startswith("log"), **options}
    config = pykvd.Config(data_dir="data", unsafe_no_fsync=True, **options)
    return pykvd.serve(config, port=... if "listen_client_urls" in options else None)


@contextmanager
def settled(part="", **options):
    """A member and its client, once it changes no file by itself."""
    with member(part, **options) as server, server.client() as client:
        wait_until(lambda: server._server._node.applier.cluster.level == HIGHEST, "its level")
        client.put("before", "v")
        client.maintenance.hash_kv()  # commits the store
        yield server, client


def find(part):
    return max(Path.cwd().glob(part))


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink()


@pytest.mark.parametrize("change", [remove, lambda path: path.rename("moved"), swap_for_copy])
@pytest.mark.parametrize("part", [*PARTS, "data/member/LOCK"])
def test_an_idle_member_whose_files_are_removed_or_replaced_stops_and_names_the_path(part, change):
    with settled(part) as (server, _):
        change(path := find(part))
        assert str(server.wait_failed(10)).startswith(str(path))
        assert "while it was in use" in str(server.failure)
    assert path.exists() == (change is swap_for_copy)


@pytest.mark.usefixtures("_unnoticed")
@pytest.mark.parametrize(
    "part", [pytest.param(x, marks=[pytest.mark.quick] * x.endswith(("db", "/wal"))) for x in PARTS]
)
def test_running_member_never_writes_to_copies_that_replace_its_data_files(part):
    written = []
    with settled(part, snapshot_format="etcd") as (server, client):
        moved = swap_for_copy(path := find(part))
        successor = contents(path)
        with suppress(EtcdError):
            client.maintenance.defragment(timeout=0.1)
        with suppress(EtcdError):
            list(client.maintenance.snapshot(timeout=0.1))
        with suppress(EtcdError):
            for key in "abcdefgh":
                client.put(key, bytes(2000), timeout=0.1)
                written.append(key)
        assert server.failure is None or "while it was in use" in str(server.failure)
    assert contents(path) == successor
    if part in {"data", "data/member"}:
        with member(part) as server, server.client() as client:
            assert (client.get_text("before"), client.get("a")) == ("v", None)
    remove(path)
    moved.rename(path)
    with member(part) as server, server.client() as client:
        assert all(map(client.get, ["before", *written]))


@pytest.mark.parametrize("part", ["data/member/db/*/data.mdb", "data/member/wal/*.wal"])
def test_member_keeps_running_through_defrag_and_wal_rotation_but_stops_if_a_file_is_deleted(part):
    with settled(snapshot_count=1) as (server, client):
        for _ in range(5):
            client.put("k", bytes(5000))
            client.maintenance.defragment()
        assert not list(Path("data/member/wal").glob(f"{0:016}-*"))
        (path := find(part)).unlink()
        assert str(server.wait_failed(10)).startswith(f"{path} was removed")


def test_a_member_with_a_symlinked_data_dir_survives_chdir_and_stops_if_the_link_changes(tmp_path):
    for name in ("one", "two"):
        os.mkdir(name)
    os.symlink("one", "data")
    os.symlink("two", "next")
    with member() as server, server.client() as client:
        os.chdir("two")
        client.maintenance.defragment()
        (tmp_path / "next").replace(tmp_path / "data")
        assert "data was replaced" in str(server.wait_failed(10))
    assert os.listdir() == []


@pytest.mark.usefixtures("_unnoticed")
def test_stopping_a_member_whose_data_dir_was_moved_keeps_a_new_members_unix_socket(tmp_path):
    os.mkdir("data")
    url = f"unix://{tmp_path}/data/socket"
    with member(listen_client_urls=url, advertise_client_urls=url) as old:
        os.rename("data", "moved")
        with member(listen_client_urls=url, advertise_client_urls=url):
            old.stop()
            assert Path("data/socket").is_socket()


@pytest.mark.quick
@pytest.mark.parametrize(
    ("owner", "step"),
    [(running, "bootstrap_member"), (RunningMember, "_join"), (RunningMember, "start")],
)
def test_a_data_directory_replaced_during_startup_fails_the_start_and_stays_untouched(
    tmp_path, monkeypatch, owner, step
):
    async def then_swap(*arguments, **options):
        result = await original(*arguments, **options)
        os.rename("data", "moved")
        os.mkdir("data")
        os.utime("data", (0, 0))
        return result

    original, url = getattr(owner, step), f"unix://{tmp_path}/data/socket"
    monkeypatch.setattr("pykvd.common.files.pinned_paths.CHECK_S", 1000)
    monkeypatch.setattr(owner, step, then_swap)
    os.mkdir("data")
    with pytest.raises(OSError, match="data was replaced"):
        member(listen_client_urls=url, advertise_client_urls=url).start()
    assert contents(Path("data")) == {Path("data"): (0, b"")}
    assert Path("moved/member").exists() == (step != "bootstrap_member")


def test_a_member_waiting_to_join_stops_when_its_directory_is_moved():
    own, other = (f"https://127.0.0.1:{free_port()}" for _ in range(2))
    server = member(
        join=[other], listen_peer_urls=own, initial_advertise_peer_urls=own, peer_auto_tls=True
    )
    server.begin()
    with closing(server):
        wait_until(Path("data/fixtures/peer/cert.pem").exists, "its certificate")
        os.rename("data", "moved")
        assert "data was moved" in str(server.wait_failed(10))
    assert os.listdir() == ["moved"]


def test_raft_snapshot_is_written_into_the_renamed_data_dir_not_a_new_dir_at_the_old_path(
    monkeypatch,
):
    monkeypatch.setattr("pykvd.common.files.pinned_paths.CHECK_S", 1000)
    own, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))

    def open_and_move(*arguments, **options):
        storage = open_storage(*arguments, **options)
        os.rename("data", "moved")
        os.makedirs("data/member/db")
        return storage

    first = pykvd.Config(listen_peer_urls=other, initial_advertise_peer_urls=other, name="first")
    with pykvd.serve(first, port=None):
        monkeypatch.setattr("pykvd.server.running.open_storage", open_and_move)
        # Each check comes too soon.
        monkeypatch.setattr("pykvd.common.files.pinned_paths.verify", lambda _: None)
        server = member(join=[other], listen_peer_urls=own, initial_advertise_peer_urls=own)
        server.begin()
        with closing(server):
            wait_until(Path("moved/member/db/2").exists, "the snapshot")
    assert {each.name for each in Path("data").rglob("*")} == {"member", "db"}


@pytest.mark.quick
async def test_async_embedded_server_fails_and_refuses_writes_once_its_data_directory_is_removed():
    async with pykvd.Server(data_dir="data") as server, server.client() as client:
        shutil.rmtree("data")
        assert "was removed" in str(await server.wait_failed())
        with pytest.raises(EtcdError):
            await client.put("k", "v", timeout=0.1)


def test_a_server_whose_data_directory_is_moved_exits_and_logs_the_reason(tmp_path):
    server = Server(PYKVD, tmp_path, [f"--log-outputs=stderr,{tmp_path}/data/server.log"])
    server.data.mkdir()
    server.start()
    try:
        moved = server.data.rename("moved")
        server.data.mkdir()
        assert server.process.wait(10) == 1
    finally:
        server.kill()
    assert "while it was in use" in log_lines((moved / "server.log").read_text())[-1]["error"]
    assert os.listdir(server.data) == []
