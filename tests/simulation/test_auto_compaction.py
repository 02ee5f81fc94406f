"""When compaction by age runs and what it keeps, on virtual time."""

from types import SimpleNamespace

import pytest

from pykvd.cluster.maintenance.autocompaction import AutoCompactor
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.simulation.simulator.loop import ProcessLoop, Scheduler


class WrittenEverySecond:
    """A leader whose revision is 1 plus the seconds that have passed; it plays all parts."""

    is_leader = True
    migration = SimpleNamespace(active=False)

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self.compactions: list[tuple[int, int]] = []

    @property
    def store(self) -> SimpleNamespace:
        return SimpleNamespace(revision=1 + round(self._scheduler.now), compact_revision=0)

    async def execute(self, _command: Command, request: rpc.CompactionRequest) -> None:
        self.compactions.append((round(self._scheduler.now), request.revision))


@pytest.mark.parametrize(
    ("retention", "expected"),
    [
        (600, [(600, 1), (1200, 601), (1800, 1201)]),
        (7200, [(7200, 1), (10800, 3601), (14400, 7201)]),
    ],
    ids=["every period", "at least hourly"],
)
def test_it_begins_after_one_period_and_keeps_a_period(
    retention: int, expected: list[tuple[int, int]]
) -> None:
    scheduler = Scheduler()
    node = WrittenEverySecond(scheduler)
    loop = ProcessLoop(scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
    loop.run(AutoCompactor(node, node, node, "periodic", retention).start)
    scheduler.run(expected[-1][0] + 1)
    loop.kill()
    assert node.compactions == expected
