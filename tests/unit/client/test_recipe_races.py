"""Recipes that meet a change or a fault between two of their requests; on virtual time."""

import asyncio
from functools import partial

import pytest

from pykvd.client import Unavailable
from pykvd.client.transport import CallError
from pykvd.common.etcd import methods
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.virtual_runs import at_level, running


def test_a_blocking_queue_get_raises_maybe_applied_if_its_delete_response_is_lost():
    world = at_level("etcd")
    send = world.network.unary

    def lose_the_answer_of_a_take(endpoint, path, request, metadata, done):
        def answered(answer):
            if len(world.store.keys(b"q#/job/")) == 1 and b"first" not in request:
                world.network.unary = send
                answer = CallError(Code.UNAVAILABLE, "the connection was lost")
            done(answer)

        send(endpoint, path, request, metadata, answered)

    @running(world)
    async def _(client):
        queue = client.queue("q")
        getting = asyncio.create_task(queue.get(timeout=60))
        await asyncio.sleep(0.5)
        world.network.unary = lose_the_answer_of_a_take
        await queue.put_many(["first", "second"])
        with pytest.raises(Unavailable) as caught:
            await getting
        assert caught.value.maybe_applied
        assert await queue.get(blocking=False) == b"second"


def test_a_semaphore_waiter_acquires_a_slot_released_while_it_pages_through_the_holders(make_world):
    world = make_world(1)
    send = world.network.unary
    held_back = []

    def hold_back_the_second_page(endpoint, path, request, metadata, done):
        call = partial(send, endpoint, path, request, metadata, done)
        if path == methods.RANGE.path and rpc.RangeRequest.FromString(request).limit > 2:
            world.network.unary = send
            held_back.append(call)
        else:
            call()

    @running(world)
    async def _(client):
        older, newer, waiter = (client.semaphore("s", 2) for _ in range(3))
        await older.acquire()
        await client.put("s/note", "no holder, but it fills the first page")
        await newer.acquire()
        world.network.unary = hold_back_the_second_page
        waiting = asyncio.create_task(waiter.acquire(timeout=5))
        await asyncio.sleep(0.5)
        (read_second_page,) = held_back
        await newer.release()
        read_second_page()
        assert await waiting
