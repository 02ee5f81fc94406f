"""The calls that run a function again and again: `work` and `schedule`."""

import threading
from functools import partial

from pykvd.client import errors
from pykvd.client.recipes.turns import TTL
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, Violation, require


class _Turning(Scenario):
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self.ttl = TTL

    async def until_stop(self, actor, call, seconds):
        """Make a call that has to outlast all faults, and stop it after `seconds`."""
        stop = threading.Event()
        self.run.world.scheduler.after(seconds, stop.set)
        try:
            await actor.call(partial(call, stop=stop))
        except (errors.EtcdError, TimeoutError) as error:
            raise Violation(f"{error!r} escapes from {actor.name}") from error
        require(stop.is_set(), f"{actor.name} returns without a stop")

    def editable(self):
        """Only what a worker holds; a job or a record that an operator deletes is simply gone."""
        return [kv for kv in super().editable() if kv.lease]

    async def rewrite(self, operator):
        """A claim or lock without its lease would stay for ever."""
        await self.meddle(operator)

    async def rush(self, actor):
        await self.round(actor)


class Working(_Turning):
    """Each job is done or is a dead letter, and a job that always fails is never deleted.

    Without faults no attempt is lost, although workers claim ahead and stop at any moment.
    """

    method = "queue"
    needs_namespace = True

    def __init__(self, run):
        super().__init__(run)
        self._done = set()
        self._deliveries = []
        """The value and attempt of each; checked later, because `work` swallows a Violation."""
        self._jobs = [b"job %d" % number for number in range(6)] + [b"fails", b"hangs"]

    async def prepare(self, actor):
        if actor.program.number == 1:
            await actor.do(partial(self.make(actor, "q").put_many, self._jobs))

    async def round(self, actor):
        async def handle(job):
            self._deliveries.append((job.value, job.attempt))
            await actor.sleep(6 if job.value == b"hangs" else self.rng.uniform(0, 0.5))
            if job.value == b"fails":
                raise KeyError
            self._done.add(job.value)

        options = {"attempts": 3, "retry_delay": 1, "job_timeout": 5}
        work = partial(self.make(actor, "q").work, actor.function(handle), **options)
        await self.until_stop(actor, work, self.rng.uniform(0, 3))

    async def finish(self, actor, role):
        while self.backlog():
            await role(actor)

    def backlog(self):
        return len(self.history.now(self.base + b"q/"))

    async def conclude(self):
        dead = [kv.value for kv in self.history.now(self.base + b"__failed/q/")]
        require(self._done | set(dead) == set(self._jobs), f"jobs are lost: {self._done}, {dead}")
        require(dead.count(b"fails") == dead.count(b"hangs") == 1, f"dead letters: {dead}")
        for job in self._jobs:
            attempts = [attempt for value, attempt in self._deliveries if value == job]
            require(max(attempts, default=0) <= 3, f"{job} has too many attempts")
            expected = [1, 2, 3] if job in {b"fails", b"hangs"} else [1]
            is_right = attempts == expected or self._is_disturbed()
            require(is_right, f"{job} has lost an attempt, or is done twice: {attempts}")

    def _is_disturbed(self):
        has_faults = self.run.world.network.troubles or "interrupts" in self.plan.faults
        return has_faults or self.edited or self.run.storm.was_full

    def keeps(self, kv):
        return kv.key.startswith(self.base + b"__failed/")
