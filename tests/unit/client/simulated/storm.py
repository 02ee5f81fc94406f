"""The faults of a run, each again and again at random times until the storm is over."""

import asyncio
from contextlib import suppress

from pykvd.client import errors
from pykvd.client.core.engine import DEFAULT_TIMEOUT
from pykvd.client.services.cancellation import UNDO_TIMEOUT
from tests.unit.client.simulated.network import Faults
from tests.unit.client.simulated.plan import TENANTS
from tests.unit.client.simulated.world import endpoints_of

LATEST = 8.0
"""The longest delay of a late message."""
LONG_OUTAGE = 3 * DEFAULT_TIMEOUT + UNDO_TIMEOUT + 5
"""Outlasts two calls of a holder, its release, and the first attempt in the background."""
OPERATOR = 0
"""The number of the client that faults spare, except those of the server."""


class Storm:
    def __init__(self, run):
        self._run, self._plan, self._rng = run, run.plan, run.world.rng
        self._network, self._member = run.world.network, run.world.store
        self._note = self._network.note
        self._network.spared = OPERATOR
        self._network.faults = self._calm = Faults(latency=run.plan.latency, latest=LATEST)
        self._restarting = asyncio.Lock()
        self.outages = []
        """Of the server: when it went, when it was back, and whether it stopped in order."""
        self.was_full = False
        self._full = set()

    async def rage(self):
        """Returns when all is mended, except that quotas may be full."""
        faults = [getattr(self, "_" + each.replace(" ", "_"), None) for each in self._plan.faults]
        ending = asyncio.sleep(self._plan.seconds)
        work = asyncio.gather(*(self._repeat(each) for each in faults if each))
        await ending
        self._run.is_stormy = False
        await work
        self._note("the faults are over")

    async def _repeat(self, fault):
        await self._pause(self._plan.seconds / 2)
        while self._run.is_stormy:
            with suppress(errors.Unavailable, errors.NoSpace):
                await fault()
            await self._pause(self._plan.seconds / 3)

    def _pause(self, longest):
        return asyncio.sleep(self._rng.uniform(0, longest))

    async def _lost_messages(self):
        rate = self._rng.choice([0.02, 0.05, 0.1])
        self._note("messages are lost")
        self._network.faults = self._calm._replace(
            refused=rate / 2, answer_lost=rate, request_lost=rate / 2, late=rate, silent=rate / 2
        )
        await self._pause(self._plan.seconds)
        self._network.faults = self._calm

    async def _frozen_member(self):
        at = self._rng.randrange(3)
        endpoints = [endpoints_of(each.number)[at] for each in self._run.programs]
        self._note(f"{' and '.join(endpoints)} freeze")
        self._network.frozen.update(endpoints)
        await self._pause(8)
        for each in endpoints:
            self._network.thaw(each)

    async def _cut_off(self):
        number = self._rng.choice(self._run.programs).number
        self._note(f"client {number} is cut off")
        self._network.cut_off.add(number)
        await self._pause(12)
        self._network.cut_off.clear()

    async def _restart(self, *, in_order=True, seconds=0.01):
        async with self._restarting:
            self._note("the server stops" if in_order else "the server crashes")
            outage = [self._run.now, float("inf"), in_order]
            self.outages.append(outage)
            self._network.after(0.0, self._member.stop if in_order else self._member.crash)
            if self._plan.user in TENANTS:  # no token is lost while the connection seems sound
                seconds += 2 * self._plan.latency
            await asyncio.sleep(seconds + self._rng.uniform(0, self._rng.choice([0.1, 4])))
            self._network.after(0.0, self._member.start)
            outage[1] = self._run.now
            await asyncio.sleep(0.01)

    def _crash(self):
        return self._restart(in_order=False)

    def _long_outage(self):
        seconds = self._rng.choice([DEFAULT_TIMEOUT + 2, LONG_OUTAGE])
        return self._restart(in_order=self._rng.random() < 0.5, seconds=seconds)

    async def _compaction(self):
        revision = self._run.history.revision
        self._note(f"compaction at {revision}")
        self._run.compactions.append((self._run.now, revision))
        with suppress(errors.Compacted):
            await self._run.operator.compact(revision)

    async def _meddling(self):
        await self._run.scenario.meddle(self._run.view_of(self._run.operator))

    async def _rewriting(self):
        await self._run.scenario.rewrite(self._run.view_of(self._run.operator))

    async def _prefix_quota(self):
        if self._member.identifies:  # etcd has none
            await self._toggle("prefix", self._fill_prefix)

    async def _store_quota(self):
        await self._toggle("store", lambda: self._member.fill(is_full=True))

    async def _toggle(self, which, fill):
        if which in self._full:
            await self.make_room(which)
        else:
            self._note(f"the quota of the {which} is full")
            self.was_full = True
            self._full.add(which)
            if filling := fill():
                await filling

    def _fill_prefix(self):
        keys = self._run.history.now(self._run.namespace)
        size = sum(len(kv.key) + len(kv.value) for kv in keys)
        limit = self._rng.choice([{"max_keys": max(len(keys), 1)}, {"max_bytes": max(size, 1)}])
        return self._run.operator.quotas.set(self._run.namespace, **limit)

    async def make_room(self, *quotas):
        """Lift these quotas, or all that are full."""
        operator = self._run.operator
        for which in quotas or sorted(self._full):
            self._note(f"the quota of the {which} is lifted")
            if which == "prefix":
                with suppress(errors.NotFound):
                    await operator.quotas.delete(self._run.namespace)
            else:
                self._member.fill(is_full=False)
                for alarm in await operator.maintenance.alarms():
                    await operator.maintenance.disarm(alarm.member_id)
            self._full.discard(which)
