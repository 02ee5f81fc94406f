"""Calls that the recipes of both clients refuse, and answers that they do not believe."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client import AsyncClient, Client, errors, get
from pykvd.client.transport import CallError
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.common import clocks
from pykvd.common.etcd import methods
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import eventually


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    config = pykvd.Config(listen_peer_urls=(), unsafe_no_fsync=True)
    with pykvd.serve(config, data_dir=tmp_path_factory.mktemp("data"), port=0) as made:
        yield made


@pytest.fixture(autouse=True)
def _patient_calls(monkeypatch):
    """A short timeout ends a recipe's waiting, and none of its calls on a busy machine."""
    monkeypatch.setattr("pykvd.client.services.cancellation.GRACE", 60)


@pytest.fixture(params=[Client, AsyncClient])
async def client(server, request):
    made = request.param(server.endpoint, timeout=60)
    await done(made.delete("", prefix=True))
    yield made
    await done(made.close())


async def done(result):
    """The result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


async def assert_refused(server, kind, text, call):
    with server.client() as other:
        before = other.range("", prefix=True).kvs
        with pytest.raises(kind, match=text):
            await done(call())
        assert other.range("", prefix=True).kvs == before


async def test_acquiring_a_held_lock_again_raises_and_waiting_for_it_times_out(server, client):
    lock = client.lock("x")
    await done(lock.acquire())
    await assert_refused(server, RuntimeError, "held already", lambda: lock.acquire(timeout=60))
    other = client.lock("x", timeout=0.05)
    enter = getattr(other, "__aenter__", None) or other.__enter__
    with pytest.raises(TimeoutError, match="was not free within"):
        await done(enter())
    assert lock.locked
    await done(lock.release())


async def test_releasing_a_lock_while_its_acquire_is_still_waiting_raises_not_held(server, client):
    lock = client.lock("x")
    with server.client() as other, ThreadPoolExecutor(1) as pool:
        with other.lock("x"):
            if isinstance(client, Client):
                waiting = asyncio.wrap_future(pool.submit(lock.acquire))
            else:
                waiting = asyncio.create_task(lock.acquire())
            await eventually(lambda: len(other.range("x/", prefix=True).kvs) == 2)
            await assert_refused(server, RuntimeError, "not held", lock.release)
        assert await waiting
    await done(lock.release())


async def test_proclaim_without_leadership_raises_election_not_leader(server, client):
    election = client.election("e")
    await assert_refused(server, errors.ElectionNotLeader, None, lambda: election.proclaim("v"))


async def test_holding_a_barrier_twice_raises_key_exists(server, client):
    await done(client.barrier("b").hold())
    await assert_refused(server, errors.KeyExists, None, client.barrier("b").hold)


async def test_queue_put_back_rejects_anything_but_a_failed_item_of_that_queue(server, client):
    await done(client.put("other", "v"))
    queue, other = client.queue("q"), await done(client.get("other"))
    await assert_refused(server, TypeError, "expected one of failed", lambda: queue.put_back(b"v"))
    await assert_refused(server, ValueError, "not a dead letter", lambda: queue.put_back(other))


class Etcd:
    """A transport with only etcd's methods. A Txn that `matches` gets `answer`, or that error."""

    def __init__(self, server, answer, matches=lambda _: True):
        self._inner, self._answer, self.matches = server.transport(), answer, matches
        self.stream, self.close = self._inner.stream, self._inner.close

    def unary(self, path, data, *rest):
        if path != methods.TXN.path or not self.matches(rpc.TxnRequest.FromString(data)):
            return self._inner.unary(path, data, *rest)
        if isinstance(self._answer, CallError):
            raise self._answer
        return rpc.TxnResponse(**self._answer).SerializeToString()


@pytest.mark.parametrize(
    ("call", "answer"),
    [
        (lambda db: db.txn().then(get("k")).commit(), {"succeeded": True}),
        (lambda db: db.txn().then(get("k")).commit(), {}),
        (
            lambda db: db.txn().then(get("k")).commit(),
            {"succeeded": True, "responses": [{"response_put": {}}]},
        ),
        (lambda db: db.queue("q").get(timeout=1), {}),
    ],
)
def test_a_response_that_does_not_fit_its_request_raises_data_loss(server, call, answer):
    text = "does not belong"
    with Client(transport=Etcd(server, answer)) as db, pytest.raises(errors.DataLoss, match=text):
        call(db)


def test_increment_at_etcd_rejects_non_numeric_values_and_times_out_on_endless_conflicts(server):
    with Client(transport=Etcd(server, {})) as db:
        db.put("text", "text")
        with pytest.raises(errors.EtcdError, match="not a decimal number"):
            db.increment("text")
        with pytest.raises(errors.DeadlineExceeded):
            db.increment("n", timeout=0.1)


@pytest.mark.parametrize("is_claimed", [False, True])
def test_a_queue_claim_times_out_if_the_queue_is_empty_or_all_items_are_claimed(server, is_claimed):
    with server.client() as db, ExitStack() as stack:
        queue = db.queue(f"claims-{is_claimed}")
        if is_claimed:
            queue.put("job")
            stack.enter_context(queue.claim())
        with pytest.raises(TimeoutError, match="nor delayed$" if is_claimed else "in time$"):
            stack.enter_context(queue.claim(timeout=0.05))


def test_a_queue_get_that_always_loses_the_race_for_an_item_times_out(server):
    def is_take(txn):
        return txn.success[0].HasField("request_txn")

    marker = {"key": b"lost#/ready/1", "mod_revision": 1}
    refusal = [{"response_txn": {}}, {"response_range": {"kvs": [marker]}}]
    with Client(transport=Etcd(server, {"succeeded": True, "responses": refusal}, is_take)) as db:
        db.queue("lost").put("")
        with pytest.raises(TimeoutError, match="others were faster"):
            db.queue("lost").get(timeout=0.05)


def test_finishing_a_queue_claim_raises_and_keeps_the_item_if_its_deletion_is_denied(server):
    denied = CallError(Code.PERMISSION_DENIED, errors.PermissionDenied.text)
    transport = Etcd(server, denied, lambda _: False)
    with Client(transport=transport) as db:
        db.queue("unfinished").put("job")
        with pytest.raises(errors.PermissionDenied), db.queue("unfinished").claim():
            transport.matches = lambda _: True
        assert db.count("unfinished#/job/", prefix=True) == 1


def test_a_closed_transport_does_not_dial():
    transport = BlockingTransport(Endpoint.parse("unix://nowhere:1"))
    transport.close()
    with pytest.raises(CallError) as raised:
        transport.unary(methods.RANGE.path, b"", clocks.monotonic() + 60, ())
    assert (raised.value.code, raised.value.sent) == (Code.CANCELLED, False)
