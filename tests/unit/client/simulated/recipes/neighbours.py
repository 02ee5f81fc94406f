"""A queue spares what lies below its name and is not a free item of its own."""

import asyncio
from contextlib import suppress
from functools import partial

from pykvd.client import errors
from pykvd.common.levels import Level
from tests.unit.client.simulated.recipes.scenario import require
from tests.unit.client.simulated.recipes.writes import Writing

DELAY = 20


class Neighbouring(Writing):
    """Each round has a queue with a nested queue, a delay under another spelling, and a lock."""

    method = "queue"
    ways = ("with",)
    pause = 4.0
    needs_namespace = True

    async def round(self, actor):
        name = b"q" + self.new_value()
        spellings = self.make(actor, name), actor.program.whole.queue(self.base + name)
        producer, worker = self.rng.sample(spellings, 2)
        due = self.run.now + DELAY
        await actor.do(partial(producer.put, "delayed", delay=DELAY))
        await actor.do(partial(producer.put_many, ["free"] * self.rng.choice([1, 3])))
        nested = await actor.do(partial(self.make(actor, name + b"/dead").put, "nested"))
        if self.plan.level >= Level.V0_15 and self.rng.random() < 0.5:
            await actor.gather(
                partial(self._drain, actor.program.actor(), worker, due),
                partial(self._lock, actor, name),
            )
        else:
            await self._drain(actor, worker, due)
            counts = await actor.do(worker.counts)
            total = counts.waiting + counts.claimed + counts.delayed
            if not self.plan.has_outages and "interrupts" not in self.plan.faults:
                require(total == 1 or self.run.now >= due, f"{name} counts {counts}")
        with suppress(errors.NameConflict):  # the lock's release may still be on its way
            await actor.do(worker.clear)
        require(self.history.now(self.base + nested), f"{name} has removed a nested queue's item")

    async def _drain(self, actor, queue, due):
        async def check(value):
            is_due = value == b"delayed" and self.run.now >= due
            require(value == b"free" or is_due, f"{actor.name} gets {value}")

        with suppress(errors.QueueEmpty, errors.NameConflict):
            while True:
                if self.rng.random() < 0.5:
                    await check(await actor.do(partial(queue.get, blocking=False)))
                else:
                    await actor.within(queue.claim(blocking=False, ttl=self.ttl), check)

    async def _lock(self, actor, name):
        await actor.sleep(self.rng.uniform(0, 10 * self.plan.latency))
        lock = actor.client.lock(name, ttl=self.ttl)
        with suppress(errors.Unavailable, errors.SessionExpired):
            await actor.do(lock.acquire)
            try:
                await actor.sleep(1)
                is_held = self.history.now(self.base + lock.key)
                has_expired = lock.lease.id in self.history.expired
                require(is_held or has_expired, f"the queue {name} has deleted a lock")
            finally:
                await actor.do(lock.release)

    def has_cause(self, warning):
        return "a queue with a longer name" in warning

    async def conclude(self):
        while any(kv.lease for kv in self.history.now()):  # noqa: ASYNC110 - delays end
            await asyncio.sleep(1)
        await asyncio.sleep(DELAY + 5)  # against etcd, a lease outlives its keys
