"""When compaction by age runs and what it keeps, on virtual time."""

import asyncio
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from pykvd.cluster.maintenance.autocompaction import AutoCompactor
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.mvcc.revision_times import RevisionTimes
from tests.simulation.simulator.loop import ProcessLoop, Scheduler

HOUR = 3600
#: The wall clock at the start, in seconds.
START = 1_000_000


class WrittenEverySecond:
    """A leader whose revision grows by 1 a second; it plays all parts.

    An earlier run was written to every minute for `earlier` seconds, and ended `down` seconds ago.
    """

    is_leader = True
    directory = Path("/nonexistent")
    migration = SimpleNamespace(active=False)

    def __init__(self, earlier: int = 0, down: int = 0) -> None:
        self._scheduler = Scheduler()
        self.compactions: list[tuple[int, int]] = []
        self.machine, self.revision_times, self.clock_error = self, RevisionTimes(), 0
        self._first = 1 + earlier // 60
        for minute in range(1, self._first):
            self.revision_times.note((START - down - earlier + 60 * minute) * 10**9, minute)

    @property
    def store(self) -> SimpleNamespace:
        return SimpleNamespace(
            revision=self._first + round(self._scheduler.now),
            compact_revision=self.compactions[-1][1] if self.compactions else 0,
        )

    def write(self) -> None:
        self.revision_times.note(self.time_ns(), self.store.revision)
        self._first += 1

    def time_ns(self) -> int:
        return round(START + self._scheduler.now + self.clock_error) * 10**9

    async def execute(self, _command: Command, request: rpc.CompactionRequest) -> None:
        self.compactions.append((round(self._scheduler.now), request.revision))

    @contextmanager
    def running(self, retention: int, start: str = "resume", **options):
        """Yields a function that runs it up to a second after its start."""
        compactor = AutoCompactor(self, self, self, "periodic", retention, **options)
        loop = ProcessLoop(self._scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        loop.run(compactor.start)
        loop.run(lambda: asyncio.create_task(getattr(compactor, start)()))
        yield self._scheduler.run
        loop.kill()


@pytest.mark.parametrize(
    ("retention", "expected"),
    [
        (600, [(600, 1), (1200, 601), (1800, 1201)]),
        (7200, [(7200, 1), (10800, 3601), (14400, 7201)]),
        (3700, [(7200, 3241)]),
    ],
    ids=["every period", "at least hourly", "between two samples"],
)
def test_auto_compaction_begins_after_one_period_and_keeps_one_period(
    retention: int, expected: list[tuple[int, int]]
) -> None:
    node = WrittenEverySecond()
    with node.running(retention) as run:
        run(expected[-1][0] + 1)
    assert node.compactions == expected


def test_auto_compaction_continues_at_once_after_a_restart():
    node = WrittenEverySecond(earlier=5 * HOUR)
    with node.running(2 * HOUR) as run:
        run(2 * HOUR + 1)
    assert node.compactions == [(0, 180), (HOUR, 240), (2 * HOUR, 301)]


@pytest.mark.parametrize(
    ("is_full", "expected"), [(False, [(0, 240), (HOUR, 301)]), (True, [(0, 301)])]
)
def test_auto_compaction_after_long_downtime_keeps_recent_history_a_period_unless_store_full(
    is_full, expected
):
    node = WrittenEverySecond(earlier=5 * HOUR, down=24 * HOUR)
    with node.running(HOUR, is_urgent=lambda: is_full) as run:
        run(HOUR + 1)
    assert node.compactions == expected


def test_a_newly_elected_leader_auto_compacts_without_waiting_a_full_period():
    node = WrittenEverySecond(earlier=5 * HOUR)
    node.is_leader = False
    with node.running(HOUR) as run:
        run(1000)
        node.is_leader = True
        run(2000)
    assert node.compactions == [(1080, 240)]


@pytest.mark.parametrize(("at_start", "later"), [(0, 24), (0, -24), (24, 0), (-24, 0)])
def test_a_clock_jump_does_not_compact_revisions_within_the_retention(at_start, later):
    node = WrittenEverySecond(earlier=HOUR)
    node.clock_error = at_start * HOUR
    with node.running(3 * HOUR) as run:
        run(1)
        node.clock_error = later * HOUR
        run(3 * HOUR + 1)
    assert node.compactions == [(3 * HOUR, 61)]


@pytest.mark.parametrize(("is_full", "expected"), [(False, []), (True, [(0, 11)])])
@pytest.mark.parametrize("start", ["resume", "catch_up"])
def test_a_restart_after_a_forward_clock_jump_keeps_young_history_unless_the_store_is_full(
    start, is_full, expected
):
    node = WrittenEverySecond(earlier=600)
    node.clock_error = 5 * HOUR
    node.write()
    with node.running(HOUR, start, is_urgent=lambda: is_full) as run:
        run(1)
    assert node.compactions == expected


def test_a_program_that_runs_briefly_once_a_day_keeps_the_history_of_ten_runs():
    node = WrittenEverySecond()
    for _ in range(30):
        node.clock_error += 24 * HOUR
        node.write()
    node.clock_error += 24 * HOUR
    with node.running(HOUR, "catch_up") as run:
        run(1)
    assert node.compactions == [(0, 22)]


@pytest.mark.parametrize("minutes", [1, 7, 600])
def test_auto_compaction_honors_a_long_retention_across_restarts_with_few_stored_timestamps(
    minutes, tmp_path, monkeypatch
):
    async def at_once(work):
        work()

    monkeypatch.setattr("pykvd.cluster.maintenance.autocompaction.in_thread", at_once)
    monkeypatch.setattr("pykvd.store.mvcc.revision_times.MAX_SAMPLES", 120)
    node, retention = WrittenEverySecond(), 12 * HOUR
    node.directory = tmp_path
    for start in range(0, 30 * HOUR, minutes * 60):
        with node.running(retention) as run:
            for second in range(start + 60, start + minutes * 60 + 1, 60):
                run(second)
                node.revision_times.note(node.time_ns(), node.store.revision - 1)
                node.revision_times.forget(node.store.compact_revision)
    assert all(second - revision >= retention for second, revision in node.compactions)
    assert node.store.compact_revision > 30 * HOUR - retention - 2.5 * HOUR
    assert len((tmp_path / "old-times").read_text().splitlines()) <= 12
