"""A user's tests that patch files, sleeps and clocks; `test_patches.py` runs them."""

import json
import logging
import os
import socket
import sys
from contextlib import ExitStack
from itertools import count
from unittest import mock

import freezegun
import pytest
import time_machine

MISSING = {"side_effect": FileNotFoundError(2, "mocked")}
RAISING = {"side_effect": AssertionError("mocked")}
MOCKS = {
    "os.stat": ("os.stat", {"return_value": os.stat(sys.executable)}),
    "os.stat-raises": ("os.stat", MISSING),
    "os.path.exists": ("os.path.exists", {"return_value": True}),
    "os.path.isfile": ("os.path.isfile", {"return_value": True}),
    "Path.stat": ("pathlib.Path.stat", MISSING),
    "Path.exists": ("pathlib.Path.exists", {"return_value": False}),
    "Path.mkdir": ("pathlib.Path.mkdir", {}),
    "Path.open": ("pathlib.Path.open", {"new_callable": mock.mock_open}),
    "open": ("builtins.open", {"new_callable": mock.mock_open}),
    "os.listdir": ("os.listdir", {"return_value": []}),
    "os.remove": ("os.remove", RAISING),
    "os.unlink": ("os.unlink", {}),
    "os.replace": ("os.replace", {}),
    "os.fsync": ("os.fsync", RAISING),
    "shutil.disk_usage": ("shutil.disk_usage", {"return_value": mock.Mock(free=0, total=1)}),
    "shutil.rmtree": ("shutil.rmtree", {}),
    "tempfile.mkdtemp": ("tempfile.mkdtemp", {"return_value": "/nowhere"}),
    "time.sleep": ("time.sleep", {}),
    "time.sleep-raises": ("time.sleep", RAISING),
    "asyncio.sleep": ("asyncio.sleep", {}),
    "asyncio.sleep-raises": ("asyncio.sleep", RAISING),
}
CLOCKS = {
    **{
        f"{clock}-{how}": lambda clock=clock, step=step: mock.patch(clock, count(1, step).__next__)
        for clock in ("time.time", "time.monotonic", "time.perf_counter")
        for how, step in (("stands", 0), ("races", 3600))
    },
    "freezegun": lambda: freezegun.freeze_time("2101-01-01"),
    "time-machine": lambda: time_machine.travel(1e9, tick=False),
}
PATCHES = ["pyfakefs", "together", "chdir", *MOCKS, *CLOCKS]


@pytest.fixture
def patch(request, monkeypatch, tmp_path):
    """Begins a patch; the server must not call its mocks."""
    name, mocks = request.param, []
    names = [*MOCKS, "chdir", "freezegun"] if name == "together" else [name]
    with ExitStack() as patches:
        for each in reversed(names):
            if each == "pyfakefs":
                request.getfixturevalue("fs")
            elif each == "chdir":
                monkeypatch.chdir(tmp_path)
            elif each in CLOCKS:
                patches.enter_context(CLOCKS[each]())
            else:
                target, options = MOCKS[each]
                mocks.append(patches.enter_context(mock.patch(target, **options)))
        yield patches.close
    assert {str(each): each.call_args for each in mocks if each.called} == {}


@pytest.fixture(autouse=True)
def quiet_log(caplog):
    yield
    records = [each for when in ("setup", "call") for each in caplog.get_records(when)]
    assert [each.getMessage() for each in records if each.levelno >= logging.ERROR] == []


@pytest.fixture(scope="session", autouse=True)
def small_log_segments():
    from pykvd.store.datadir.storage import open_storage

    open_storage.__kwdefaults__["segment_bytes"] = 1 << 16


def page(member, path):
    with socket.create_connection((member.host.encode(), member.port), timeout=30) as connection:
        connection.sendall(b"GET %b HTTP/1.0\r\n\r\n" % path.encode())
        answer = b"".join(iter(lambda: connection.recv(1 << 16), b""))
    head, _, body = answer.partition(b"\r\n\r\n")
    assert b" 200 " in head, answer
    return body


def segments(member):
    return set(sys.modules["posix"].listdir(f"{member.config.data_dir}/member/wal"))


def work(client, member):
    """Use all of the server's files, and some parts that it imports late."""
    before = segments(member)
    for _ in range(6):
        revision = client.put("large", bytes(1 << 15)).revision
    assert segments(member) - before
    client.compact(revision, physical=True)
    with member.client() as local:
        local.maintenance.defragment()
        with local.maintenance.snapshot() as pieces:
            assert sum(map(len, pieces)) > 1 << 15
    assert b"etcd_server_has_leader 1" in page(member, "/metrics")
    assert json.loads(page(member, "/health"))["health"] == "true"
    assert page(member, "/doctor")
    with client.lock("job"):
        assert len(client.get("large").value) == 1 << 15


def serves(client, member):
    kept = client.lease(600)
    client.put("kept", "v", lease=kept)
    with client.watch("brief") as events:
        work(client, member)
        # The periodic checks run each second, so they all come before this lease's end.
        client.put("brief", "v", ttl=2)
        assert [events.get(timeout=30).deleted for _ in range(2)] == [False, True]
    assert member.failure is None
    member.restart()
    assert client.get_text("kept") == "v"


pytestmark = [
    pytest.mark.parametrize("patch", PATCHES, indirect=True),
    pytest.mark.pykvd(unsafe_no_fsync=False, corrupt_check_time=0.5),
]


def test_server_first(pykvd_server, etcd_client, patch):
    serves(etcd_client, pykvd_server)
    patch()
    work(etcd_client, pykvd_server)


def test_server_last(patch, pykvd_server, etcd_client):
    serves(etcd_client, pykvd_server)


def test_cluster_first(pykvd_cluster, patch):
    with pykvd_cluster.client() as client:
        serves(client, pykvd_cluster.leader())
        patch()
        work(client, pykvd_cluster.leader())


def test_cluster_last(patch, pykvd_cluster):
    with pykvd_cluster.client() as client:
        serves(client, pykvd_cluster.leader())
