"""A member that comes with an empty directory asks the others, as the product's start does."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.server import bootstrap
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
    own = other.membership.members[process.id]
    others = [each for each in other.membership.in_order() if each.id != process.id]

    async def ask() -> None:
        try:
            silent = await bootstrap.ask_others(own, other.cluster_id, others, None)
        except bootstrap.ForgottenError:
            world.count("emptied member refused")
            return
        if len(silent) < len(others):
            loop.fail(Violation(f"m{process.id} may begin with nothing, though it has run"))
        world.count("emptied member hears nothing")

    loop.run(lambda: loop.create_task(ask()))
