"""A member that comes with an empty directory asks the others, as the product's start does."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.cluster.autopilot.startup_policy import Serve, Stop
from pykvd.server.forming.bootstrap import ask_others
from pykvd.store.datadir.founding import Bootstrap, Identity
from tests.simulation.simulator.loop import ProcessLoop
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process


def begin_with_nothing(process: Process) -> None:
    """Start a member without data beside its directory; members that saw it run must refuse it."""
    world = process.world
    loop = ProcessLoop(world.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
    loop.owner = process
    other = next(each.node for each in world.members.values() if each.running)
    begun = Bootstrap(
        Identity(process.id, other.local.cluster_id), other.local.membership.in_order(), False
    )

    async def ask() -> None:
        decision = await ask_others(begun, None)
        stops = isinstance(decision, Stop)
        if isinstance(decision, Serve) or (loop.answered and not stops):
            loop.fail(Violation(f"m{process.id} may begin with nothing, though it has run"))
        world.count("emptied member refused" if stops else "emptied member hears nothing")

    loop.run(lambda: loop.create_task(ask()))
