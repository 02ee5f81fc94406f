"""Barriers: nobody passes one that is closed, and all pass one that opens."""

from contextlib import suppress
from functools import partial

from pykvd.client import errors
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE, BLOCKS
from tests.unit.client.simulated.recipes.scenario import Scenario, require

SLOT = 4.0
"""Seconds between two meetings at a double barrier."""


class Waiting(Scenario):
    method = "barrier"
    ways = BARE

    def roles(self):
        return [self._close, *super().roles()]

    def _barrier(self, actor):
        return self.kept(actor, partial(self.make, actor, "gate"))

    def _states(self, since):
        return {bool(keys) for keys in self.history.since(since, self.base + b"gate")}

    async def _close(self, actor):
        barrier, since = self._barrier(actor), self.history.revision
        try:
            await actor.call(barrier.hold)
        except errors.KeyExists:
            require(True in self._states(since), f"{actor.name} finds an open barrier closed")
            return
        require(True in self._states(since), f"{actor.name} holds a barrier that was never closed")
        await actor.sleep(self.rng.uniform(0, 2))
        since = self.history.revision
        while True:  # it has no lease, so a program has to insist
            with suppress(GaveUp, errors.Unavailable):
                await actor.call(barrier.release)
                break
        require(False in self._states(since), f"{actor.name} has released a barrier that stays")

    async def round(self, actor):
        since, began, timeout = self.history.revision, self.run.now, self.timeout()
        try:
            await actor.call(partial(self._barrier(actor).wait, timeout), limit=self.limit(10))
        except errors.Unavailable as error:
            self.check_patience(actor, error, began, timeout)
            raise
        require(False in self._states(since), f"{actor.name} has passed a closed barrier")

    async def finish(self, actor, role):
        if self.run.troubled(actor):  # a `hold` with an unknown outcome may have closed it
            await actor.do(self._barrier(actor).release)
        await role(actor)

    async def rush(self, actor):
        await self.rng.choice([self._close, self.round])(actor)


class Meeting(Scenario):
    """All workers meet once in each slot of time, at one barrier or at one for each slot."""

    method = "double_barrier"
    ways = (*BLOCKS, *BARE, "with", "pool")

    def __init__(self, run):
        super().__init__(run)
        self._count = len(self.plan.clients) * self.plan.workers
        self._has_one_name = self.plan.rounds > 1
        self._gives_lease = self.rng.random() < 0.4

    async def prepare(self, actor):
        if self._gives_lease:
            await self.keep_lease(actor)

    def keeps(self, kv):
        """Under a program's lease: the markers, and a `ready`, which opens no later round."""
        return self._gives_lease and (b"\0" in kv.key or kv.key.endswith(b"/ready"))

    def editable(self):
        """Putting `ready` opens the barrier."""
        return [kv for kv in super().editable() if not kv.key.endswith(b"/ready")]

    async def round(self, actor):
        await actor.sleep(SLOT - self.run.now % SLOT + self.rng.uniform(0, 0.5))
        name = "b" if self._has_one_name else f"b{self.run.now // SLOT:.0f}"
        await self._meet(actor, name, self._count, self.limit(SLOT) or SLOT)

    async def finish(self, actor, role):
        self.run.world.network.slow = actor.program.number
        await self._meet(actor, "last", self._count, None)

    async def rush(self, actor):
        await self._meet(actor, "all", self.plan.burst, None)

    async def _meet(self, actor, name, count, limit):
        in_pool = self.plan.way == "pool"
        options = {"thread_local": False} if in_pool else {}
        options["lease"] = self.leases.get(actor.program)
        make = partial(self.make, actor, name, count, ttl=self.ttl, **options)
        barrier, prefix = self.kept(actor, make, name), self.base + name.encode() + b"/waiters"
        since, met = self.history.revision, []

        async def body(_):
            states = self.history.since(since, prefix)
            met.extend(next((each for each in states if len(each) >= count), ()))
            require(len(met) >= count, f"{actor.name} has entered before all others")
            await actor.sleep(self.rng.uniform(0, 1))

        try:
            if self.plan.way in BLOCKS:
                await actor.within(barrier, body, limit=limit)
            else:
                timeout = limit and self.rng.choice([self.timeout(), None, None])
                await actor.call(partial(barrier.enter, timeout), elsewhere=in_pool, limit=limit)
                await body(None)
                leave = partial(barrier.leave, limit and self.timeout())
                await actor.call(leave, elsewhere=in_pool, limit=limit)
        except errors.TooManyClients:
            is_refused = True
        else:
            is_refused = False
            inside = [kv.key for kv in self.history.now(prefix) if kv.lease and _is_among(kv, met)]
            require(not inside, f"{actor.name} has left before {inside}")
        may_be_full = limit and (self._has_one_name or self.run.troubled(actor))
        if not self.skips("refusals of a barrier", excused=may_be_full):
            require(not is_refused, f"{actor.name} is one too many of {count}")


def _is_among(kv, others):
    return any(kv.create_revision == each.create_revision for each in others)
