"""Clocks that jump under the archiver and under proposals, where no majority corrects them."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvd.store.mvcc.revision_times import TOLERANCE_NS
from tests.simulation.simulator.clocks import right_time

if TYPE_CHECKING:
    from random import Random

    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

SECOND = 10**9
SIZES = (15, 3600, 86400, 30 * 86400, 400 * 86400)
"""Seconds, of either sign."""


@dataclass
class Jump:
    """A clock's error from `since` to `until`, in virtual seconds; `member` 0 is every member."""

    member: int
    error_ns: int
    since: float
    until: float
    one_write: bool


class JumpingClocks:
    """Draws jumps that last for one write, some seconds or for good, and notes what they show."""

    def __init__(self, world: World, rng: Random, count: int) -> None:
        self._world = world
        self.jumps = [self._draw(rng) for _ in range(count)]
        #: The errors that any clock has shown, to a tenth of a second.
        self.errors: set[int] = set()

    def _draw(self, rng: Random) -> Jump:
        plan = self._world.plan
        since = rng.choice((0.0, rng.uniform(0.0, 4.0), *[rng.uniform(0.0, plan.seconds)] * 3))
        kind = rng.choice(("write", "seconds", "seconds", "for good"))
        until = since + rng.uniform(0.1, 6.0) if kind == "seconds" else math.inf
        member = rng.choice((0, rng.randint(1, plan.size)))
        error_ns = rng.choice((-1, 1)) * rng.choice(SIZES) * SECOND
        return Jump(member, error_ns, since, until, kind == "write")

    def attach(self, process: Process) -> None:
        """Put the jumps under a new life of a process."""
        node, world = process.node, self._world
        corrected = node.local.machine.time_ns

        def read(*, writes: bool = False) -> int:
            now, shown = world.scheduler.now, corrected()
            for each in self.jumps:
                is_due = each.member in (0, process.id) and each.since <= now < each.until
                if is_due and (writes or not each.one_write):
                    shown += each.error_ns
                    each.until = now if each.one_write else each.until
                    world.count("archive clock jump")
            if abs(error := shown - right_time(now)) > TOLERANCE_NS:
                self.errors.add(round(error, -8))
            if writes:
                world.clocks.dated(process.id, shown, now)
            return shown

        node.local.machine = node.local.machine._replace(time_ns=read)
        node.writes.proposals._time_ns = lambda: read(writes=True)
