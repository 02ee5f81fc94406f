"""A member that starts with a wrong clock soon takes the time of the others."""

import pytest

from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.script import Script


@pytest.mark.parametrize("error", [-86400.0, 86400.0])
@pytest.mark.parametrize("unreachable", [1, 2])
def test_lost_probes_do_not_delay_the_comparison(error, unreachable):
    with Script() as script:
        member, *others = script.members
        member.crash()
        member.clock_error = error
        script.cut([member], others[:unreachable])
        member.start()
        script.run(0.5)
        script.reconnect()
        script.run(0.5)
        shown = member.node.clock.time_ns()
        assert shown == pytest.approx(right_time(script.world.scheduler.now), abs=1e9)
