"""A bucket that is only a little faster than the writes: the archive must catch up all the same."""

import asyncio

import pytest

from pykvd.cluster.archiver import archiver
from pykvd.config import Config
from pykvd.store.archive.names import Name, ObjectKind
from tests.simulation.simulator.archive_clocks import SECOND
from tests.simulation.simulator.archive_world import LAG_SECONDS, ArchiveWorld, archiving
from tests.simulation.simulator.disaster import lose_all_but
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import run_world

EVENTS = ("nothing", "gap", "recovery", "crash", "loss")
#: Longer than a member's journal reaches back here.
SNAPSHOT_SECONDS = 16.0
#: The age of the newest restorable moment at which the archive has caught up.
CAUGHT_UP_SECONDS = 3 * LAG_SECONDS
#: Steps in the leader's journal; the clients make more during one snapshot.
JOURNAL_STEPS = 30
_TURN_SECONDS = 0.2


class SlowWorld(ArchiveWorld):
    """The writes take `share` of the link, which simultaneous uploads use in turn."""

    replay = "run_slow({})"

    def __init__(self, seed: int) -> None:
        rng = self.rng_of(seed, "slow")
        self.event, self.share = EVENTS[seed % len(EVENTS)], rng.choice((0.1, 0.6))
        self._event_at = rng.uniform(5.0, 2 * SNAPSHOT_SECONDS)
        # At worst a snapshot ends in vain, the leader rests as long, and takes another. Each
        # request also takes some tenths of a second.
        needed = SNAPSHOT_SECONDS * (3 + 1 / (0.85 - self.share))
        plan = Plan(
            seconds=self._event_at + needed,
            clients=2,
            watchers=0,
            compaction=True,
            weights={"get": 0.0},
        )
        super().__init__(seed, calm=plan)
        every = rng.choice((SNAPSHOT_SECONDS / 2, 1000.0))
        self.config = Config(backup_to="memory", backup_lag=LAG_SECONDS, backup_every=every)
        self._free_at = 0.0
        self.caught_up = False
        self.scheduler.at(self._event_at, self._happen)
        self.scheduler.at(1.0, self._look)

    async def upload(self, name: Name) -> None:
        left = SNAPSHOT_SECONDS
        if name.kind is ObjectKind.LOG:
            left = self.share * (name.until - (name.since or name.until)) / SECOND
        while left > 0 and not self.healed:
            self._free_at = max(self._free_at, self.scheduler.now) + min(left, _TURN_SECONDS)
            left -= _TURN_SECONDS
            await asyncio.sleep(self._free_at - self.scheduler.now)

    def _happen(self) -> None:
        leader = self.leader()
        self.note("the archive: %s", self.event)
        if self.event == "gap":
            leader.archiver._writer.drop()
        elif self.event == "recovery":  # a new history, as after a restore
            lose_all_but(leader)
            leader.forced = self.plan.disaster = True
            leader.start()
        elif self.event == "crash":
            leader.crash()
            self.scheduler.after(3.0, leader.start)
        elif self.event == "loss":
            self._lose_all()

    def _look(self) -> None:
        if self.healed:
            return
        self.scheduler.after(0.5, self._look)
        ends = (run[-1].name.until for each in self.catalog().timelines for run in each.runs)
        age = (self.now_ns - max(ends, default=0)) / SECOND
        if age <= CAUGHT_UP_SECONDS < self.scheduler.now - self._event_at:
            self.caught_up = True
        leader = self.leader()
        if leader and self.event == "nothing":
            state, journal = leader.archiver.state, leader.archiver._journal
            if state.archives and state.restorable_age < age - CAUGHT_UP_SECONDS:
                self.violations.append(f"the backup is {age}s old, not {state.restorable_age}s")
            if len(journal.steps(0, journal.index)) > 3 * JOURNAL_STEPS:
                self.violations.append("the journal grows with the upload")

    def _check(self) -> None:
        if not self.caught_up:
            raise Violation(f"the archive never caught up after: {self.event}")
        if self.event == "nothing" and any(e.gap for e in self.catalog().stretches(past=False)):
            raise Violation("slow uploads left a gap")
        super()._check()


def run_slow(seed: int) -> SlowWorld:
    """Run a seed. Raises `SeedFailed`."""
    with archiving(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(archiver, "JOURNAL_S", 0.0)
        world = SlowWorld(seed)
        run_world(world)
    return world
