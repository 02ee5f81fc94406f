"""Reads share ReadIndex requests, but never one that was sent before they came."""

import asyncio

from pykvd.cluster.node.read import reads
from pykvd.cluster.node.responder import FutureResponder
from pykvd.net.transport.scheduler import Scheduler
from tests.unit.cluster.node.running import turn
from tests.unit.raft.raw_nodes import make
from tests.unit.raft.subject import run


class Member:
    """A leader whose answers to ReadIndex requests wait until the test passes them on."""

    def __init__(self) -> None:
        self.raft = make()
        self.raft.campaign()
        run(self.raft)
        self.answers = asyncio.Queue()
        self.queue = reads.ReadQueue(self.raft, self._process, Scheduler())

    def _process(self) -> None:
        self.answers.put_nowait(self.raft.ready().read_states)

    async def read(self) -> asyncio.Future[bytes]:
        responder = FutureResponder()
        self.queue.add(float("inf"), responder, lambda: b"read")
        await turn()
        return responder.future

    async def pass_on(self) -> None:
        self.queue.confirm(await self.answers.get())
        self.queue.run_confirmed(self.raft.status().applied)
        await turn()


async def test_reads_arriving_during_a_read_index_request_share_the_next_request(
    monkeypatch,
) -> None:
    monkeypatch.setattr(reads, "BATCH_DELAY_MAX_S", 1000.0)
    member = Member()
    futures = [await member.read() for _ in range(3)]
    assert member.answers.qsize() == 1
    await member.pass_on()
    assert [each.done() for each in futures] == [True, False, False]
    await member.pass_on()
    assert [each.result() for each in futures] == [b"read"] * 3


async def test_a_read_does_not_wait_for_an_earlier_delayed_read_index_response() -> None:
    member = Member()
    first, second = await member.read(), await member.read()
    await member.answers.get()
    await member.pass_on()
    assert (first.done(), second.result()) == (False, b"read")
