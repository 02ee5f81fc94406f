"""Commands whose work grows with the store get a deadline that grows with it."""

import os
import signal

import pytest

import pykvd
from pykvctl.connection.client import Client
from tests.harness import PYKVD, running
from tests.harness.ports import free_port
from tests.integration.doctor.visits import Doctor
from tests.integration.pykvctl.runner import run_cli


def fill(client):
    for number in range(20):
        client.put(f"k{number}", bytes(1_000_000))
    client.maintenance.hash_kv()  # forces a commit


@pytest.fixture(scope="module")
def large():
    with running(PYKVD) as server, pykvd.Client(server.endpoint, timeout=60) as client:
        fill(client)
        yield server


@pytest.mark.parametrize("command", ["compaction --physical 2", "defrag", "endpoint hashkv"])
def test_slow_commands_scale_their_deadline_with_store_size_unless_a_timeout_is_given(
    large, command, monkeypatch
):
    deadlines = []

    def unary(_client, method, _request, timeout_s, **_):
        deadlines.append(timeout_s)
        return method.response()

    monkeypatch.setattr(Client, "unary", unary)
    words, environ = command.split(), {"ETCDCTL_ENDPOINTS": large.endpoint}
    run_cli(words, environ)
    run_cli([*words, "--command-timeout=5s"], environ)
    run_cli(words, environ | {"ETCDCTL_COMMAND_TIMEOUT": "5s"})
    run_cli(words, {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"})
    assert deadlines[0] > 10
    assert deadlines[1:] == [5, 5, 5]


@pytest.mark.parametrize("command", ["compaction --physical 2", "defrag", "endpoint hashkv"])
def test_defrag_compaction_and_hashkv_keep_a_long_deadline_if_the_size_query_is_slow(
    large, command, monkeypatch
):
    deadlines, ask_once = [], Client.ask_once

    def unary(_client, method, _request, timeout_s, **_):
        deadlines.append(timeout_s)
        return method.response()

    def resume_after(*args):
        try:
            return ask_once(*args)
        finally:
            os.kill(large.pid, signal.SIGCONT)

    monkeypatch.setattr(Client, "unary", unary)
    monkeypatch.setattr(Client, "ask_once", resume_after)
    os.kill(large.pid, signal.SIGSTOP)
    try:
        run_cli([*command.split(), "--dial-timeout=300ms"], {"ETCDCTL_ENDPOINTS": large.endpoint})
    finally:
        os.kill(large.pid, signal.SIGCONT)
    assert deadlines[0] > 10


def test_defrag_waits_for_a_slow_compaction():
    slowly = ["--compaction-batch-limit=1", "--compaction-sleep-interval=250ms"]
    with running(PYKVD, slowly) as server, pykvd.Client(server.endpoint, timeout=60) as client:
        fill(client)
        client.delete("k", prefix=True)
        client.compact(client.put("last", "").revision)
        Doctor(server).run("defrag")
        assert sum(file.stat().st_size for file in server.data.rglob("data.mdb")) < 1_000_000
