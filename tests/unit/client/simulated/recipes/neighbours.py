"""Model of conversion: a queue takes unclaimed jobs of earlier releases, and no other keys."""

import asyncio
from contextlib import suppress
from functools import partial

from pykvd.client import errors, put
from tests.harness import old_queues
from tests.unit.client.simulated.recipes.scenario import require
from tests.unit.client.simulated.recipes.writes import Writing

DELAY = 20


class Neighbouring(Writing):
    """Each round has a queue with old items, an old worker, nested queues, data and a lock."""

    method = "queue"
    ways = ("with",)
    pause = 4.0
    needs_namespace = True

    def __init__(self, run):
        super().__init__(run)
        self.ttl = min(self.ttl, 6)

    async def round(self, actor):
        client = actor.client
        name = b"q" + self.new_value()
        # The old keys are in the namespace, which the worker may lack.
        queue = self.rng.choice([client.queue(name), actor.program.whole.queue(self.base + name)])
        due = self.run.now + DELAY
        lease = await actor.do(partial(client.lease, DELAY))
        free = [old_queues.item_key(name) for _ in range(self.rng.choice([1, 3]))]
        spared = [old_queues.item_key(name + b"/old"), name + b"/data"]
        writes = [put(key, key) for key in free + spared]
        writes += old_queues.delayed(old_queues.item_key(name), "delayed", lease)
        await actor.do(client.txn().then(*writes).commit)
        spared.append(await actor.do(partial(client.queue(name + b"/new").put, "nested")))
        taken, claimed, _ = await actor.gather(
            partial(self._drain, actor.program.actor(), queue, free, due),
            partial(self._claim_as_before, actor, self.rng.choice(free), lease),
            partial(self._lock, actor, name),
        )
        if self.run.now < due:
            require(claimed not in taken, f"{claimed} goes to an old and to a new worker")
        if not (
            self.plan.has_outages or "interrupts" in self.plan.faults or self.run.storm.was_full
        ):
            require(taken == [key for key in free if key != claimed], f"{name} gives {taken}")
        await actor.do(queue.clear)
        for key in spared:
            require(self.history.now(self.base + key), f"{name} has removed {key}")

    async def rush(self, actor):
        """Rounds share nothing, so a burst of them would show nothing."""

    async def _drain(self, actor, queue, free, due):
        taken = []

        async def check(value):
            is_due = value == b"delayed" and self.run.now >= due
            require(value in free or is_due, f"{actor.name} gets {value}")
            taken.extend([value] * (not is_due))

        with suppress(errors.QueueEmpty):
            while True:
                if self.rng.random() < 0.5:
                    await check(await actor.do(partial(queue.get, blocking=False)))
                else:
                    await actor.within(queue.claim(blocking=False, ttl=self.ttl), check)
        return taken

    async def _claim_as_before(self, actor, key, lease):
        await actor.sleep(self.rng.uniform(0, 20 * self.plan.latency))
        return key if await actor.do(old_queues.claiming(actor.client, key, lease).commit) else None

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

    async def conclude(self):
        while any(kv.lease for kv in self.history.now()):  # noqa: ASYNC110 - delays end
            await asyncio.sleep(1)
        await asyncio.sleep(DELAY + 5)  # a lease outlives its keys
