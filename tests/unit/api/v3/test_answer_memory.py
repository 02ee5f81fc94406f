"""Which answers wait for memory, and for whom."""

import asyncio
from contextlib import ExitStack

import pytest

from pykvd.api.v3 import answer_memory
from pykvd.net.transport.budget import MemoryBudget
from tests.harness import eventually

MB = 1 << 20
LIMIT = 64 * MB


class Connection:
    """Has unread bytes; while it `reads`, it takes a byte whenever it is looked at."""

    noted, looks, reads = False, 0, True

    def __init__(self, peer, held):
        self.peer, self.held = peer, held
        self._taken = 0

    @property
    def progress(self):
        self.looks += 1
        self._taken += self.reads
        return self._taken


class Member:
    def __init__(self, stack):
        self._budget, self._stack = MemoryBudget(LIMIT), stack
        self.memory = answer_memory.AnswerMemory(self._budget)

    def unread(self, peer, size):
        self._budget.note(connection := Connection(peer, size))
        return connection

    def ask(self, peer, size):
        reservation = self._stack.enter_context(self.memory.reservation(peer))
        task = asyncio.create_task(self.memory.reserve(reservation, size))
        self._stack.callback(task.cancel)
        return task


@pytest.fixture
async def member(monkeypatch):
    monkeypatch.setattr(answer_memory, "POLL_S", 0.001)
    monkeypatch.setattr(answer_memory, "STALL_S", 600)
    with ExitStack() as stack:
        yield Member(stack)


async def looked_at(connection, times=3):
    before = connection.looks
    await eventually(lambda: connection.looks >= before + times)


async def test_a_response_waits_for_the_memory_budget_only_until_the_slow_client_holding_it_stalls(
    member, monkeypatch
):
    monkeypatch.setattr(answer_memory, "STALL_S", 0)
    slow = member.unread("slow", LIMIT // 2)
    waiting = member.ask("other", LIMIT // 2)
    await looked_at(slow)
    assert not waiting.done()
    slow.reads = False
    await waiting


async def test_a_connection_over_its_memory_share_delays_only_its_own_responses(member):
    slow = member.unread("slow", 40 * MB)
    own = member.ask("slow", MB)
    await member.ask("other", MB)
    await looked_at(slow)
    assert not own.done()
    slow.held = 0
    await own


async def test_a_small_response_gets_memory_although_slow_clients_make_a_larger_response_wait(
    member,
):
    slow = [member.unread(peer, 20 * MB) for peer in "ab"]
    larger = member.ask("c", 3 * MB)
    await asyncio.wait_for(member.ask("d", MB // 2), 60)
    await looked_at(slow[0])
    assert not larger.done()


async def test_only_one_small_response_per_connection_gets_memory_before_a_waiting_large_one(
    member,
):
    slow = member.unread("slow", 20 * MB)
    large, first, second = member.ask("a", 40 * MB), member.ask("b", MB), member.ask("b", MB)
    await first
    await looked_at(slow)
    assert (large.done(), second.done()) == (False, False)
    slow.held = 0
    await large


async def test_even_a_small_response_waits_when_the_memory_budget_is_nearly_full(member):
    slow = member.unread("slow", 56 * MB)
    waiting = member.ask("other", MB)
    await looked_at(slow)
    assert not waiting.done()


async def test_freed_memory_is_shared_fairly_among_waiting_connections(member):
    slow = member.unread("slow", 60 * MB)
    asked = [member.ask(peer, 8 * MB) for peer in "aaabbb"]
    await looked_at(slow)
    slow.held = 0
    await asked[0]
    assert [each.done() for each in asked] == [True, True, False, True, True, False]


async def test_a_client_that_stopped_reading_is_granted_memory_for_one_response_at_a_time(
    member, monkeypatch
):
    """Its client may want that answer before it reads the others."""
    slow = member.unread("slow", 20 * MB)
    slow.reads = False
    first, second = member.ask("slow", MB), member.ask("slow", MB)
    await looked_at(slow)
    monkeypatch.setattr(answer_memory, "STALL_S", 0)
    await first
    assert not second.done()
    await second


async def test_cancelling_a_waiting_response_unblocks_the_responses_behind_it(member):
    slow = member.unread("slow", 20 * MB)
    large, behind = member.ask("a", 60 * MB), member.ask("b", 8 * MB)
    await looked_at(slow)
    assert not behind.done()
    large.cancel()
    await behind
