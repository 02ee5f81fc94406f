"""Who counts as stalled for an answer that waits for memory."""

import asyncio
from contextlib import ExitStack

from pykvd.api.v3 import answer_memory
from pykvd.net.transport.budget import MemoryBudget
from tests.harness import eventually

LIMIT = 64 << 20


class JsonReader:
    """Its answer counts whole until the end; it takes a piece whenever it is looked at."""

    noted, pieces, reads = False, 0, True

    def __init__(self, budget):
        self._budget = budget

    @property
    def held(self):
        self.pieces += self.reads
        self._budget.passed_on += self.reads << 20
        return LIMIT // 2


async def test_a_reader_of_json_is_waited_for_while_it_reads(monkeypatch):
    monkeypatch.setattr(answer_memory, "STALL_S", 20 * answer_memory.LOOK_S)
    budget = MemoryBudget(LIMIT)
    memory = answer_memory.AnswerMemory(budget)
    with ExitStack() as kept:
        with ExitStack() as building:
            await memory.reserve(LIMIT // 2, building)
            waiting = asyncio.create_task(memory.reserve(LIMIT // 2, kept))
            await asyncio.wait([waiting], timeout=3 * answer_memory.LOOK_S)
            budget.note(reader := JsonReader(budget))
        await eventually(lambda: reader.pieces > 30 or waiting.done())
        assert not waiting.done()
        reader.reads = False
        await waiting
