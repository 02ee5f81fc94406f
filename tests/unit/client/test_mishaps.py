"""Runs in which the model of the recipes has found a fault, with their events written out."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from pykvd.client import AsyncClient, SessionExpired, Unavailable
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from tests.unit.client.simulated.actors import Interrupt
from tests.unit.client.simulated.threads import Event, Thread
from tests.unit.client.simulated.world import MEMBERS


@pytest.fixture
def world(make_world):
    return make_world(1)


def running(world):
    """Decorates a scenario, and runs it with a client of one member."""

    async def run(scenario):
        async with AsyncClient(MEMBERS[0]) as client:
            await scenario(client)

    return lambda scenario: world.run(run(scenario))


def test_closing_a_watch_twice_does_not_cancel_a_newer_watch_with_the_same_id(world):
    """The next stream gives the same id. A holder whose key was deleted closes its watch twice."""

    @running(world)
    async def _(client):
        first = await client.watch("a")
        first.close()
        second = await client.watch("b")
        first.close()
        await asyncio.sleep(1)
        await client.put("b", "seen")
        assert (await second.get(timeout=5)).value == b"seen"


def meet_fates(world, *fates):
    """Give the next messages these fates, and none to those after them."""
    coming = iter(fates)
    world.network.fate = lambda: next(coming, "")


@pytest.mark.parametrize("gives_up", [False, True])
def test_a_failed_campaign_with_the_leaders_lease_and_value_does_not_depose_the_leader(
    world, gives_up
):
    """They have the same key, and one of them does not know what its request has done."""

    @running(world)
    async def _(client):
        lease = await client.lease(600)
        leader, other = (client.election("x", lease=lease) for _ in range(2))
        assert await leader.campaign("same")
        await asyncio.sleep(1)
        meet_fates(world, "silent" if gives_up else "answer_lost")
        with suppress(Unavailable):
            assert not await other.campaign("same", timeout=2)
        await asyncio.sleep(30)
        assert await client.txn().when(leader.held()).commit()
        await leader.resign()
        assert not world.store.keys(b"x/")


def test_a_lock_acquire_of_unknown_outcome_deletes_its_key_even_if_the_store_is_full(world):
    """Its marker against late requests finds no room, and its lease would stay for long."""

    @running(world)
    async def _(client):
        lock = client.lock("x", lease=await client.lease(600))
        await client.put("ticket", "")
        world.network.fate = lambda: "refused" if world.store.keys(b"x/") else "answer_lost"
        acquiring = asyncio.ensure_future(lock.acquire(timeout=1))
        await asyncio.sleep(0.5)
        assert world.store.keys(b"x/")
        world.store.fill(is_full=True)
        with pytest.raises(Unavailable):
            await acquiring
        meet_fates(world)
        await asyncio.sleep(30)
        assert not world.store.keys(b"x/")


@pytest.mark.parametrize("timeout", [None, 30])
def test_interrupting_a_blocking_queue_get_loses_no_item(world, timeout):
    """It comes when the server has deleted the item, and the answer is on its way."""
    threads, getting = world.threads, []

    def get():
        getting.append(threads.current)
        with world.blocking_client() as client, suppress(Interrupt):
            client.queue("q").get(timeout)
        getting.clear()

    def interrupt():
        world.store.changed.clear()
        world.network.after(0, lambda: threads.interrupt(getting[0], Interrupt()))

    @running(world)
    async def _(client):
        await client.queue("q").put("kept")
        world.store.changed.append(interrupt)
        Thread(threads, target=get).start()
        await asyncio.sleep(5)
        assert not getting
        assert await client.queue("q").get(1) == b"kept"


@pytest.mark.parametrize("kind", ["queue", "priority_queue"])
def test_queue_items_stay_in_order_when_the_response_to_a_claim_request_is_lost(world, kind):
    """With etcd's calls it cannot be repeated, and hides its item until it is undone."""
    taken, lost, unary = [], [], world.network.unary

    def losing_a_claim(endpoint, path, request, metadata, done):
        def answered(answer):
            if world.store.keys(b"q#/run/") and not lost:
                lost.append(answer)
                answer = CallError(Code.UNAVAILABLE, "the connection was lost")
            done(answer)

        send = partial(unary, endpoint, path, request, metadata, answered)
        world.network.after(1 if path.endswith("LeaseRevoke") else 0, send)

    @running(world)
    async def _(client):
        queue = getattr(client, kind)("q")
        for item in "abc":
            await queue.put(item, *[1] * (kind == "priority_queue"))
        world.network.unary = losing_a_claim
        while world.store.keys(b"q#/job/"):
            with suppress(Unavailable):
                async with queue.claim() as item:
                    taken.append(item)
        assert taken == [b"a", b"b", b"c"]
        assert not world.store.leases


@pytest.mark.parametrize("gives_lease", [False, True])
@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_a_lock_or_election_waiter_raises_session_expired_if_its_key_is_deleted_right_away(
    world, recipe, gives_lease
):
    """Both keys are deleted while the contender's first read is delayed, so it reads no rival."""

    @running(world)
    async def _(client):
        def take(**options):
            contender = getattr(client, recipe)("x", **options)
            return contender.acquire() if recipe == "lock" else contender.campaign()

        def delay_the_look():
            return "request_lost" if len(world.store.keys(b"x/")) == 2 else ""

        lease = await client.lease(600) if gives_lease else None
        assert await take()
        await asyncio.sleep(1)
        world.network.fate = delay_the_look
        taking = asyncio.ensure_future(take(lease=lease))
        await asyncio.sleep(1)
        async with AsyncClient(MEMBERS[1]) as operator:
            meet_fates(world)
            await operator.delete("x/", prefix=True)
        with pytest.raises(SessionExpired):
            await taking


@pytest.mark.parametrize("recipe", ["lock", "election"])
def test_a_lock_or_election_waiter_notices_its_revoked_lease_even_if_its_key_was_overwritten(
    world, recipe
):
    """That key outlives the lease, so no event tells of its end."""

    @running(world)
    async def _(client):
        lease = await client.lease(600)

        def compete():
            made = getattr(client, recipe)("x", lease=lease)
            return made.acquire(timeout=100) if recipe == "lock" else made.campaign(timeout=100)

        await compete()
        second = asyncio.ensure_future(compete())
        await asyncio.sleep(1)
        await client.put(f"x/{lease.id:x}", "")
        await asyncio.sleep(1)
        await lease.revoke()
        with pytest.raises(SessionExpired):
            await second


def test_a_lock_never_reports_locked_after_its_acquire_call_was_interrupted(world):
    """On a slow link its last call wins after the caller has left, just before it is undone."""
    seen = []

    def acquire():
        with world.blocking_client() as client:
            strand, lock = world.threads.current, client.lock("x")
            for step in range(1, 9):
                world.network.after(step / 10, lambda: world.threads.interrupt(strand, Interrupt()))
                with suppress(Interrupt), lock:
                    Event(world.threads).wait(10)
                for _ in range(250):
                    seen.append(lock.locked)
                    Event(world.threads).wait(0.004)

    @running(world)
    async def _(_client):
        world.network.faults = world.network.faults._replace(latency=0.5)
        Thread(world.threads, target=acquire).start()
        await asyncio.sleep(30)
        assert seen == [False] * 2000
