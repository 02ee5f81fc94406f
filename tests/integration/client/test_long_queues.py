"""Long queues on a real member: what a take costs, and how a full store is drained."""

import asyncio
from collections import Counter
from contextlib import contextmanager, suppress

import pytest

import pykvd
from pykvd.client.errors import NoSpace
from pykvd.client.queues import search
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF
from tests.harness import wait_until
from tests.unit.api.v3.secured import secured


@contextmanager
def serving(tmp_path, **options):
    options |= {"listen_client_urls": [], "listen_peer_urls": [], "unsafe_no_fsync": True}
    with pykvd.serve(pykvd.Config(data_dir=tmp_path / "d", max_txn_ops=2000, **options)) as server:
        yield server


class Counting:
    """A transport that counts the bytes of calls."""

    carries_any_method = True

    def __init__(self, transport, work):
        self._transport, self._work = transport, work

    def __getattr__(self, name):
        return getattr(self._transport, name)

    def unary(self, path, request, *rest):
        answer = self._transport.unary(path, request, *rest)
        self._work["bytes"] += len(request) + len(answer)
        return answer


@pytest.mark.in_ci("2000-*")
@pytest.mark.parametrize("kind", ["queue", "priority_queue"])
@pytest.mark.parametrize("count", [2000, pytest.param(100_000, marks=pytest.mark.long)])
def test_taking_a_queue_item_costs_the_same_in_short_and_long_queues(
    tmp_path, monkeypatch, kind, count
):
    work = Counter()
    rest = [1] * (kind == "priority_queue")

    def cost(call):
        """The bytes of a call that also looks for due jobs and dead workers."""
        work.clear()
        with suppress(TimeoutError):
            call()
        return work["bytes"]

    def costs(client, name, length):
        queue = getattr(client, kind)(name)

        def job():
            with queue.claim(blocking=False, attempts=3):
                pass

        keys = queue.put_many(["job"] * length, *rest, delay=3600)
        index = client.maintenance.status().raft_index
        found = [cost(lambda: queue.get(blocking=False)), cost(job)]
        assert client.maintenance.status().raft_index == index
        queue.put_many(["job"] * length, *rest)
        found += (
            cost(job),
            cost(queue.get),
            cost(queue.counts),
            cost(lambda: queue.cancel(keys[-1])),
        )
        assert queue.counts() == (length - 2, 0, length - 1, 0)
        return found

    monkeypatch.setattr(search, "BUSY_PAUSE", 0)
    with (
        serving(tmp_path) as server,
        pykvd.Client(transport=Counting(server.transport(), work), timeout=100) as client,
    ):
        short, long = costs(client, "a", 100), costs(client, "b", count)
    assert all(size < usual * 1.2 for size, usual in zip(long, short, strict=True))


@pytest.mark.parametrize("count", [4000, pytest.param(100_000, marks=pytest.mark.long)])
async def test_a_put_is_not_starved_when_thousands_of_leases_end_at_once(tmp_path, count):
    """The writer shares the member's loop, so no thread's luck decides what passes it."""
    async with secured(tmp_path) as member:
        applier = member.node.applier
        for number in range(1, count + 1):
            applier.grant(rpc.LeaseGrantRequest(ID=number, TTL=3600), bound=True)
            for key, lease in ((b"q/%d" % number, 0), (b"c/%d" % number, number)):
                applier.apply(Command.PUT, rpc.PutRequest(key=key, lease=lease), ITSELF)
            await asyncio.sleep(0)
        for lease in applier.lessor.leases.values():
            applier.lessor._run_until(lease, 0)
        member.node.leader.leases.expire()
        while applier.lessor.leases:
            before = applier.store.revision
            assert (await member.root("KV.Put", key=b"k")).header.revision - before <= 1001


def fill(client):
    """Returns the number of items with which the store is full."""
    count, queue = 0, client.queue("q")
    with suppress(NoSpace):
        while True:
            queue.put(bytes(50_000))
            client.maintenance.hash()  # commits, so that the file grows
            count += 1
    wait_until(client.maintenance.alarms, "the alarm")
    return count


def test_a_queue_can_be_drained_while_the_store_is_at_its_quota(tmp_path):
    with (
        serving(tmp_path, quota_backend_bytes=2 << 20) as server,
        pykvd.Client(transport=server.transport()) as client,
    ):
        count, queue = fill(client), client.queue("q")
        with suppress(ZeroDivisionError), queue.claim(attempts=3, retry_delay=600):
            raise ZeroDivisionError
        with client.lock("clean-up"):
            for _ in range(count - 2):
                with queue.claim(blocking=False, attempts=3):
                    pass
        assert client.count("q#/job/", prefix=True) == 2
        assert queue.get(blocking=False)
        for refused in (lambda: client.put("k", "", ttl=5), lambda: client.lease(5)):
            with pytest.raises(NoSpace):
                refused()
        with pytest.raises(NoSpace):
            queue.put("", delay=5)


def test_locks_work_over_the_storage_quota_until_a_reserve_is_spent_and_after_compaction(tmp_path):
    def use_up():
        for _ in range(100):
            with client.lock("x" * 20_000):
                client.maintenance.hash()

    with (
        serving(tmp_path, quota_backend_bytes=2 << 20) as server,
        pykvd.Client(transport=server.transport()) as client,
    ):
        fill(client)
        with pytest.raises(NoSpace):
            use_up()
        assert 3 << 20 > client.maintenance.status().db_size_in_use - 200_000 > 2 << 20
        client.compact(client.range("q").revision, physical=True)
        client.maintenance.hash()
        with client.lock("x" * 20_000):
            pass
