"""How a member validates a queue worker's take, and which idle workers it wakes for a job."""

import asyncio
import time
from contextlib import contextmanager

import pytest

from pykvd.api.v3 import idle_workers
from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.queue_keys import QUEUE_WORK
from pykvd.common.levels import HIGHEST
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import eventually
from tests.harness.server import memory_directory
from tests.unit.api.v3.envelopes import log_index
from tests.unit.api.v3.secured import DENIED, OK, READ, WRITE, all_but, secured, verdict
from tests.unit.store.apply.machine import delete_op, put_op, range_op, txn_op
from tests.unit.store.apply.takes import JOB, MOVING, POPPING, READY, RUN, WORKER

MALFORMED = "pykvd: take needs a Txn of the form that writes.proto gives"
WHOLE_QUEUE = [(kind, b"q#/", b"q#0") for kind in (READ, WRITE)]


def with_member(test):
    async def run():
        with memory_directory() as home:
            async with secured(home, max_request_bytes=10_000) as member:
                await eventually(lambda: member.node.local.level == HIGHEST, "the level")
                await test(member)

    asyncio.run(run())


async def take(member, success, caller="root", compare=(), **fields):
    request = rpc.TxnRequest(compare=compare, success=success)
    return verdict(await member.write(caller, "Writes.Txn", request, take=fields))


def test_a_malformed_or_oversized_take_does_not_reach_the_log():
    @with_member
    async def _(member):
        before = await log_index(member)
        for success in (
            [],
            MOVING[:2],
            [delete_op(READY), delete_op(READY + b"1")],
            [*MOVING, put_op(RUN + b"1")],
            [*MOVING, delete_op(b"a", b"z")],
            [*MOVING, txn_op([])],
        ):
            assert await take(member, success, count=1) == MALFORMED
        assert await take(member, MOVING, count=257) == MALFORMED
        assert await take(member, MOVING, finished=[b"1"] * 257) == MALFORMED
        assert await take(member, MOVING, compare=[{"key": b"a", "range_end": b"z"}]) == MALFORMED
        long_names = [delete_op(READY), range_op(b"j" * 1000), put_op(RUN)]
        too_large = Failure.REQUEST_TOO_LARGE.text
        assert await take(member, long_names, finished=[b"1"] * 20) == too_large
        assert await log_index(member) == before
        assert await take(member, MOVING, count=256, finished=[b"1"] * 256) == OK


def test_a_take_needs_permission_for_its_whole_prefixes_and_its_other_operations():
    @with_member
    async def _(member):
        joining = [*MOVING, put_op(WORKER)]
        for kind, key in (
            *((WRITE, prefix + b"1") for prefix in (READY, JOB, RUN)),
            *((READ, prefix + b"1") for prefix in (READY, JOB)),
            (WRITE, WORKER),
        ):
            await member.grant(all_but(kind, key))
            assert await take(member, joining, "user", count=1) == DENIED, key
        await member.grant(all_but(READ, JOB + b"1"))
        assert await take(member, POPPING, "user", count=1) == DENIED
        await member.grant(WHOLE_QUEUE)
        assert await take(member, joining, "user", count=1) == OK


def test_a_ticket_has_the_members_time():
    @with_member
    async def _(member):
        before = time.time_ns()
        assert before <= (await member.start("", "Writes.Begin")).time_ns <= time.time_ns()


@contextmanager
def idle_worker(member, caller="root"):
    """Gives the list of the keys in the worker's wake-ups."""
    keys = []

    def received(message):
        if isinstance(message, bytes):
            keys.extend(each.kv.key for each in rpc.WatchResponse.FromString(message).events)

    stream = member.services.stream("/etcdserverpb.Watch/Watch", member.metadata[caller], received)
    start = member.node.applier.store.revision + 1
    watch = {"key": b"q#/", "range_end": b"q#0", "filters": [QUEUE_WORK], "start_revision": start}
    request = rpc.WatchRequest(create_request=watch)
    member.services.send(stream, request.SerializeToString(), last=False)
    try:
        yield keys
    finally:
        stream.cancel()


async def put(member, *keys, lease=0):
    await member.root("KV.Txn", success=[put_op(key, lease=lease) for key in keys])


async def wake_ups(member, *workers):
    await log_index(member)  # lets the wake-ups of earlier writes arrive
    found = [list(each) for each in workers]
    for each in workers:
        each.clear()
    return found


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(idle_workers, "PATIENCE", 3600)


@pytest.mark.usefixtures("patient")
def test_a_ready_job_an_earlier_due_time_and_an_old_item_each_wake_one_worker():
    @with_member
    async def _(member):
        with idle_worker(member) as first, idle_worker(member) as second:
            await put(member, JOB + b"1", READY + b"1")
            assert await wake_ups(member, first, second) == [[READY + b"1"], []]
            await put(member, b"q#/due/5/2")
            assert await wake_ups(member, first, second) == [[], [b"q#/due/5/2"]]
            await put(member, b"q#/due/6/3", b"q#/failed/4", b"q#/result/5", RUN + b"6")
            assert await wake_ups(member, first, second) == [[], []]
            await put(member, b"q/" + b"1" * 34)
            assert await wake_ups(member, first, second) == [[b""], []]


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("has_job", [True, False])
def test_a_workers_end_wakes_another_only_if_it_leaves_a_job(has_job):
    @with_member
    async def _(member):
        await member.root("Lease.LeaseGrant", ID=7, TTL=600)
        await put(member, RUN + b"1" if has_job else b"q#/run/wide/1")
        with idle_worker(member) as worker:
            await put(member, WORKER, lease=7)
            assert await wake_ups(member, worker) == [[]]
            await member.root("Lease.LeaseRevoke", ID=7)
            assert await wake_ups(member, worker) == [[WORKER] if has_job else []]


def test_further_workers_are_woken_while_a_job_stays_ready():
    @with_member
    async def _(member):
        with idle_worker(member) as first, idle_worker(member) as second:
            await put(member, READY + b"1")
            await eventually(lambda: first and second, "both wake-ups")


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("may_read", [True, False])
def test_only_a_user_who_may_read_old_items_is_woken_for_them(may_read):
    @with_member
    async def _(member):
        await member.grant(WHOLE_QUEUE + [(READ, b"q/", b"q0")] * may_read)
        with idle_worker(member, "user") as worker:
            await put(member, b"q/item")
            assert await wake_ups(member, worker) == [[b""] if may_read else []]
