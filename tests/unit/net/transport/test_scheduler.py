"""The scheduler of input, on a clock that only its jobs advance."""

import asyncio
from collections import Counter
from types import SimpleNamespace

from pykvd.common.steps import REQUESTS_SLICE_S
from pykvd.net.transport.scheduler import DEBT_S, Scheduler


class Rig:
    def __init__(self):
        self.now = 0.0
        self.scheduler = Scheduler(lambda: self.now)
        self.served = []

    def submit(self, peer, seconds, times=1):
        left = iter(range(times - 1, -1, -1))

        def job(_until):
            self.now += seconds
            self.served.append(peer)
            return next(left) > 0

        self.scheduler.submit(SimpleNamespace(peer=peer), job)

    async def finish(self):
        """Run all jobs; returns the most time that one iteration of the loop took."""
        longest = 0.0
        while self.scheduler.busy:
            before = self.now
            await asyncio.sleep(0)
            longest = max(longest, self.now - before)
        return longest


async def test_many_connections_share_one_time_slice_and_a_new_client_is_served_next():
    rig = Rig()
    for port in range(200):
        rig.submit(f"a:{port}", 0.002)
    await asyncio.sleep(0)
    before = len(rig.served)
    rig.submit("b:1", 0.002)
    assert await rig.finish() <= REQUESTS_SLICE_S + 0.002
    assert rig.served.index("b:1") <= before + 1
    assert len(rig.served) == 201


async def test_clients_get_equal_time_rather_than_equal_numbers_of_jobs():
    rig = Rig()
    rig.submit("a:1", 0.01, times=100)
    rig.submit("b:1", 0.001, times=200)
    await rig.finish()
    assert 9 <= Counter(rig.served[:110])["a:1"] <= 11


async def test_one_very_long_job_delays_its_clients_next_job_only_for_a_bounded_time():
    rig = Rig()
    for port in range(50):
        rig.submit(f"a:{port}", 0.001, times=40)
    rig.submit("a:quiet", 1.0)
    rig.submit("a:quiet", 0.001)
    await rig.finish()
    first, second = (at for at, peer in enumerate(rig.served) if peer == "a:quiet")
    assert second - first <= (DEBT_S + 50 * REQUESTS_SLICE_S) / 0.001


async def test_a_paused_scheduler_runs_no_jobs_until_resumed():
    rig = Rig()
    rig.submit("a:1", 0.001)
    rig.scheduler.pause(True)
    for _ in range(3):
        await asyncio.sleep(0)
    assert rig.scheduler.busy
    assert not rig.served
    rig.scheduler.pause(False)
    await rig.finish()
    assert rig.served == ["a:1"]


async def test_the_schedulers_time_budget_resets_in_each_event_loop_iteration():
    scheduler = Rig().scheduler
    for _ in range(10):
        scheduler.spend(REQUESTS_SLICE_S / 2)
        assert not scheduler.busy
        await asyncio.sleep(0)
    scheduler.spend(REQUESTS_SLICE_S / 2)
    scheduler.spend(REQUESTS_SLICE_S)
    assert scheduler.busy
