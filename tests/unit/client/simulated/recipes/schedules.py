"""Model of `schedule`: with a fixed period, or with two cron expressions in use at once."""

import json
import threading
from collections import Counter
from datetime import datetime
from functools import partial

from pykvd.client import errors, put
from pykvd.client.schedules.scheduling import TTL
from pykvd.common import clocks
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, Violation, require

LENGTH = 3
EVERY_MINUTE = "* * * * *", "0-59 * * * *"
"""Two expressions with the same times, so that each could take a run from the other."""


def wall_clock():
    return clocks.time_ns() / 1e9


def seconds_of(text):
    return datetime.fromisoformat(text).timestamp()


class Scheduling(Scenario):
    """No period runs again, too often, too soon after a failure, or before anybody asked for it."""

    method = "schedule"
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self.ttl = TTL
        self._is_cron = self.rng.random() < 0.5
        self._attempts = self.rng.choice([None, None, 1, 2])
        self._failing = self.rng.choice([0.2, 0.8])
        self._asked = {}
        """When the first call with each expression began."""
        self._awaited = set()
        """The minutes for which a call is waiting, after the storm."""
        self._runs = []
        """The expression, period and start of each; `schedule` would swallow a Violation."""

    async def prepare(self, actor):
        if self._is_cron and actor.program.number == 1:  # let a minute begin within the storm
            await actor.sleep((-wall_clock() - self.rng.uniform(0, 6)) % 60)

    async def round(self, actor, seconds=None):
        when = self.rng.choice(EVERY_MINUTE) if self._is_cron else LENGTH

        async def run(period, held):
            self._runs.append((when, period.timestamp(), wall_clock()))
            await actor.sleep(self.rng.uniform(0, 0.5))
            if self.run.is_stormy and self.rng.random() < self._failing:
                raise KeyError
            await actor.do(
                actor.client.txn().when(held).then(put("made", period.isoformat())).commit
            )

        self._asked.setdefault(when, wall_clock())
        stop = threading.Event()
        self.run.world.scheduler.after(seconds or self.rng.uniform(0, 5), stop.set)
        call = partial(self.make, actor, "s", when, actor.function(run), attempts=self._attempts)
        try:
            await actor.call(partial(call, stop=stop))
        except (errors.EtcdError, TimeoutError) as error:
            raise Violation(f"{error!r} escapes from {actor.name}") from error
        require(stop.is_set(), f"{actor.name} returns without a stop")

    async def finish(self, actor, role):
        if self._is_cron:
            await self._see_next_minute_run(actor)
            return
        since = self.history.now(self.base + b"s/last-run")
        while self.history.now(self.base + b"s/last-run") == since:
            await self.round(actor, 5)

    async def _see_next_minute_run(self, actor):
        """One call begins before the minute. Others begin with it, before that call can run."""
        minute = (wall_clock() + 15) // 60 * 60 + 60
        await actor.sleep(minute - wall_clock() - 10)
        if minute in self._awaited:
            await actor.sleep(10.001)
        self._awaited.add(minute)
        await self.round(actor, minute + 8 - wall_clock())
        periods = [period for _, period, _ in self._runs]
        require(minute in periods, f"{actor.name} has waited for the run of {minute} in vain")

    async def again(self, actor, role):
        await self.round(actor)

    async def rush(self, actor):
        await self.round(actor)

    def editable(self):
        """Only the lock; a record that an operator deletes is simply gone."""
        return [kv for kv in super().editable() if kv.lease]

    async def rewrite(self, operator):
        """A lock without its lease would stay for ever."""
        await self.meddle(operator)

    async def conclude(self):
        self._check_records()
        self._check_pauses()
        for when, period, _ in self._runs:
            is_asked = when == LENGTH or period > self._asked[when]
            require(is_asked, f"{when} runs {period}, which had passed before its first call")
        most = max(Counter(period for _, period, _ in self._runs).values())
        require(most <= (self._attempts or most), f"a period has had {most} attempts")

    def _check_records(self):
        recorded = succeeded = made = ""
        for change in self.history:
            if change.kv.key == self.base + b"made":
                made = change.kv.value.decode()
                require(made > succeeded, f"the period {made} runs again")
            elif change.kv.key == self.base + b"s/last-run":
                record = json.loads(change.kv.value)
                require(record["period"] >= recorded, f"the period falls below {recorded}")
                recorded = record["period"]
                period = record["run"]["period"] if record["run"] else ""
                require(period in {succeeded, made}, f"{period} is recorded without its run")
                require(period >= succeeded, f"the run of {succeeded} is forgotten")
                succeeded = period

    def _check_pauses(self):
        """After the nth stored failure of a period, no process runs it for 2^(n-1) first pauses."""
        failures = {}
        for change in self.history:
            if change.kv.key == self.base + b"s/last-attempt" and not change.deleted:
                run = json.loads(change.kv.value)["run"]
                if run["error"]:
                    ends = failures.setdefault(seconds_of(run["period"]), set())
                    ends.add(seconds_of(run["started"]) + run["seconds"])
        first_pause = (60 if self._is_cron else LENGTH) / 10
        for _, period, start in self._runs:
            if ends := [end for end in failures.get(period, ()) if end < start]:
                pause = first_pause * 2 ** (len(ends) - 1)
                require(start > max(ends) + pause - 0.01, f"a pause of {pause} s is cut short")

    def keeps(self, kv):
        return kv.key.removeprefix(self.base) in {b"made", b"s/last-run", b"s/last-attempt"}
