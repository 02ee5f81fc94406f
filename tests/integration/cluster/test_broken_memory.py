"""A MemoryError in each part of a member's work; compiled code does not allow planting it."""

import asyncio
import errno
import itertools
import threading
from unittest.mock import Mock

import lmdb
import pytest
from google.protobuf.message import DecodeError

import pykvd
from pykvd.api.v3 import kv, observer
from pykvd.client.errors import EtcdError
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.read.reads import ReadQueue
from pykvd.cluster.node.responder import refuse
from pykvd.common import memory
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import ReadState
from pykvd.server import running
from tests.harness import Client, Failure
from tests.harness.methods import COMPACT, GRANT, RANGE
from tests.harness.wait import wait_until
from tests.integration.cluster.memory_limits import MIB, TEXT, page
from tests.unit.cluster.node.messages import SNAPSHOT
from tests.unit.cluster.node.running import start_node


@pytest.fixture(autouse=True)
def log(caplog, monkeypatch):
    """The lines about memory; no line has a traceback."""
    monkeypatch.setattr(memory, "_silent_until", 0.0)
    monkeypatch.setattr(memory, "_suspect", False)
    yield lambda: [each for each in caplog.messages if "out of memory" in each]
    assert [each.getMessage() for each in caplog.get_records("call") if each.exc_info] == []


def node_of(member):
    return member._server._node


def failing_once(monkeypatch, owner, name, error, member=None):
    """The next call raises `error`; if `owner` is shared, the next one on the member's loop."""
    real, errors = getattr(owner, name), [error]

    def fail(*arguments, **options):
        if errors and (not member or threading.current_thread() is member._life.thread):
            raise errors.pop()
        return real(*arguments, **options)

    monkeypatch.setattr(owner, name, fail)


#: Where the member's own work fails: the owner of a method, given the node, and its name.
OWN_WORK = {
    "between two changes of a command": (lambda node: type(node.store.backend), "set"),
    "after a command": (lambda node: type(node.committer), "applied"),
    "proposing": (lambda node: type(node.raft), "propose"),
    "a peer's message": (lambda node: type(node.raft), "step"),
    "a Ready": (lambda node: type(node.raft), "ready"),
    "a synced Ready": (lambda node: type(node.raft), "persisted"),
    "a tick": (lambda node: type(node.raft), "tick"),
    "a read's round": (lambda node: type(node.raft), "read_index"),
    "sending": (lambda node: node.peers.network, "send"),
    "starting a commit": (lambda node: type(node.store.backend), "commit"),
    "the commit's thread": (lambda node: node.store.backend.environment, "write"),
    "the log": (lambda node: node._storage.wal._files, "pwritev"),
    "a compaction's sweep": (lambda node: node.sweeper.hashes, "take"),
}


@pytest.mark.in_ci("between two changes of a command-*", "the log-<lambda>")
@pytest.mark.parametrize(
    ("where", "error"),
    [
        *((where, MemoryError) for where in OWN_WORK),
        ("the commit's thread", lambda: lmdb.MemoryError("Cannot allocate memory")),
        ("the log", lambda: OSError(errno.ENOMEM, "Cannot allocate memory")),
    ],
)
def test_a_leader_out_of_memory_is_replaced_and_members_stay_equal(where, error, monkeypatch, log):
    with pykvd.serve_cluster() as cluster, cluster.client() as client:
        revision = client.put("before", "v").revision
        leader, (find, name) = cluster.leader(), OWN_WORK[where]
        owner = find(node_of(leader))
        failing_once(monkeypatch, owner, name, error(), isinstance(owner, type) and leader)
        with Client(leader.endpoint) as raw:
            raw.attempt(GRANT, rpc.LeaseGrantRequest(TTL=600))
            raw.attempt(RANGE, rpc.RangeRequest(key=b"k"))
            raw.attempt(COMPACT, rpc.CompactionRequest(revision=revision))
        failure = leader.wait_failed(60)
        assert (type(failure), str(failure)[:13]) == (MemoryError, "out of memory")
        assert sum("has failed and stops" in each for each in log()) == 1
        cluster.leader(other_than=leader)
        client.put("after", "v")
        cluster.heal()
        states = []
        for member in cluster:
            with member.client() as local:
                assert (local.get_text("before"), local.get_text("after")) == ("v", "v")
            applier = node_of(member).applier
            states.append((applier.store.revision, set(applier.lessor.leases)))
        assert states == states[:1] * 3


def test_a_memory_error_during_apply_stops_the_member_and_is_reported_to_the_caller(monkeypatch):
    with pykvd.serve() as server, Client(server.endpoint) as client:
        node_of(server).store.backend.listeners.append(Mock(side_effect=MemoryError))
        answer = client.attempt(GRANT, rpc.LeaseGrantRequest(ID=7, TTL=600))
        assert answer == Failure("UNAVAILABLE", TEXT)
        assert isinstance(server.wait_failed(60), MemoryError)
        server.start()
        with server.client() as local:
            local.put("k", "v", lease=7)


def test_a_memory_error_during_a_raft_log_append_fails_the_request_and_stops_the_member(
    monkeypatch,
):
    with pykvd.serve_cluster(1) as cluster, cluster[0].client() as client:
        log = type(node_of(cluster[0]).raft._raft.log)
        failing_once(monkeypatch, log, "append", MemoryError())
        with pytest.raises(EtcdError, match="out of memory"):
            client.cluster.add(["http://127.0.0.1:1"], learner=True)
        assert isinstance(cluster[0].wait_failed(60), MemoryError)


REQUESTS = {
    "parsing": (kv, "decode_put", lambda client: client.put("k", "v")),
    "reading": (kv, "check_range", lambda client: client.get("k")),
}


@pytest.mark.parametrize("in_process", [False, True])
@pytest.mark.parametrize("where", REQUESTS)
@pytest.mark.parametrize(
    "error",
    [MemoryError(), OSError(errno.ENOMEM, ""), DecodeError("Arena alloc failed")],
    ids=["MemoryError", "ENOMEM", "protobuf"],
)
def test_a_memory_error_in_a_request_fails_only_that_request(
    where, error, in_process, monkeypatch, log
):
    owner, name, call = REQUESTS[where]
    with pykvd.serve() as server:
        with server.client() if in_process else pykvd.Client(server.endpoint) as client:
            for _ in range(3):
                failing_once(monkeypatch, owner, name, error)
                with pytest.raises(EtcdError, match=TEXT):
                    call(client)
            call(client)
        assert (page(server, "/readyz")[0], len(log())) == (200, 1)


@pytest.mark.parametrize(
    ("owner", "name"), [(observer, "describe"), (RequestTimings, "batch_applied")]
)
def test_a_request_succeeds_despite_a_memory_error_in_its_metrics(
    owner, name, monkeypatch, log, tmp_path
):
    config = pykvd.Config(warning_unary_request_duration=1e-6)
    with pykvd.serve(config, data_dir=tmp_path, port=0) as server:
        with pykvd.Client(server.endpoint) as client:
            failing_once(monkeypatch, owner, name, MemoryError())
            client.put("k", "v")
            assert client.get_text("k") == "v"
        wait_until(log, "the warning")


def test_a_memory_error_while_sending_a_refusal_is_logged_once(log):
    refuse(Mock(fail=Mock(side_effect=MemoryError)), 2, "refused")
    assert len(log()) == 1


async def test_linearizable_reads_are_still_served_if_the_read_scheduler_raises_memory_error(log):
    scheduler = Mock(clock=itertools.count().__next__, submit=Mock(side_effect=MemoryError))
    raft, caller, asked = Mock(), Mock(done=False), asyncio.Event()
    reads = ReadQueue(raft, asked.set, scheduler)
    for _ in range(2):
        reads.add(float("inf"), caller, lambda: b"value")
    await asked.wait()
    reads.confirm([ReadState(0, *raft.read_index.call_args.args)])
    reads.run_confirmed(0)
    assert (caller.reply.call_count, len(log())) == (2, 1)


async def test_a_memory_error_while_sending_a_snapshot_is_logged_and_stops_nothing(tmp_path, log):
    node, failures = await start_node(tmp_path)
    before = asyncio.all_tasks()
    node.snapshot_transfer.send(SNAPSHOT, Mock(send_snapshot=Mock(side_effect=MemoryError)))
    await asyncio.wait(asyncio.all_tasks() - before)
    await node.stop()
    assert (failures, len(log())) == ([], 1)


@pytest.mark.parametrize(("room", "text"), [(False, TEXT), (True, "internal error")])
def test_a_failed_thread_start_is_blamed_on_memory_only_if_memory_is_short(
    room, text, monkeypatch, caplog
):
    with pykvd.serve() as server:
        assert page(server, "/v3/kv/range", b'{"key": "aw=="}')[0] == 200
        with monkeypatch.context() as patch:
            patch.setattr(memory, "can_map", lambda *_: room)
            failing_once(patch, threading.Thread, "start", RuntimeError("no thread"), server)
            assert text in page(server, "/v3/kv/range", b" " * (MIB // 4) + b"{}")[1]
        assert any(each.exc_info for each in caplog.records) == room
        caplog.clear()


def test_a_member_that_stays_out_of_memory_fails_its_health_checks_and_then_stops(monkeypatch):
    with pykvd.serve() as server, Client(server.endpoint) as client:
        watch = node_of(server)._memory
        timeout, watch._timeout = watch._timeout, 600
        monkeypatch.setattr(memory, "can_allocate", lambda _: False)
        failing_once(monkeypatch, kv, "check_range", MemoryError())
        assert client.attempt(RANGE, rpc.RangeRequest(key=b"k")) == Failure("UNKNOWN", TEXT)
        for path in ("/readyz", "/livez", "/health", "/health?serializable=true"):
            status, text = page(server, path)
            assert (status, TEXT in text) == (503, True)
        watch._timeout = timeout
        assert isinstance(server.wait_failed(60), MemoryError)


async def test_an_embedded_member_stops_on_its_own_memory_error_but_not_on_the_applications(
    monkeypatch,
):
    def programs_own():
        raise MemoryError

    loop = asyncio.get_running_loop()
    loop.set_exception_handler(handler := Mock())
    async with pykvd.Server() as server, server.client() as client:
        loop.call_soon(programs_own)
        await client.put("k", "v")
        assert (handler.call_count, server.failure) == (1, None)
        failing_once(monkeypatch, server._node.leader.leadership, "tick", MemoryError())
        assert isinstance(await server.wait_failed(), MemoryError)
    assert loop.get_exception_handler() is handler


def test_an_allocation_failure_at_startup_is_not_reported_as_store_corruption(monkeypatch):
    with pykvd.serve() as server:
        server.stop()
        failing_once(monkeypatch, running, "Node", DecodeError("Arena alloc failed"))
        with pytest.raises(DecodeError):
            server.start()
        server.start()
