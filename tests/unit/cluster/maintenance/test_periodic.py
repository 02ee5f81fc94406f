"""A member's periodic work repeats until it is stopped, and does not fail in silence."""

import asyncio

from pykvd.cluster.maintenance.periodic import PeriodicTask
from tests.harness import eventually


class Counting(PeriodicTask):
    def __init__(self, failure=None):
        super().__init__()
        self.rounds, self._failure = 0, failure
        self._every(0.001, self._work)

    async def _work(self):
        self.rounds += 1
        if self._failure:
            raise self._failure


async def test_a_periodic_task_repeats_until_stopped_and_leaves_no_asyncio_task():
    others = asyncio.all_tasks()
    task = Counting()
    await eventually(lambda: task.rounds > 2, "three rounds")
    task.stop()
    await eventually(lambda: asyncio.all_tasks() == others, "the task to end")


async def test_a_failed_periodic_task_is_reported_to_the_event_loop():
    reported, failure, loop = [], OSError("no room"), asyncio.get_running_loop()
    previous = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: reported.append(context))
    task = Counting(failure)
    try:
        await eventually(lambda: reported, "the report")
    finally:
        loop.set_exception_handler(previous)
    assert [each["exception"] for each in reported] == [failure]
    assert task.rounds == 1
