"""The simulated loop hides no error of the code that runs on it."""

import pytest

from tests.simulation.simulator.loop import ProcessLoop, Scheduler


def test_an_unhandled_task_exception_is_raised_from_the_simulated_scheduler():
    async def fail():
        raise KeyError("unseen")

    scheduler = Scheduler()
    loop = ProcessLoop(scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
    loop.create_task(fail())
    with pytest.raises(KeyError, match="unseen"):
        scheduler.run(1.0)
