"""Model of `work`: concurrent handlers, stored results, and named jobs."""

import asyncio
import threading
from collections import Counter, defaultdict
from contextlib import suppress
from functools import partial

from pykvd.client import errors
from pykvd.client.queues.worker import TTL
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.queues import require_one_marker_each
from tests.unit.client.simulated.recipes.scenario import Scenario, Violation, require


class _Workers(Scenario):
    method = "queue"
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self.ttl = TTL
        self.folder = self.base + b"q#/"
        self._complaints = []
        """What handlers have found wrong; `work` would swallow a Violation."""

    async def work(self, actor, handle, **options):
        """Run a worker, which has to outlast all faults, and stop it soon."""
        slots, busy = self.rng.choice([1, 1, 3]), []

        async def handler(job):
            # The slot of a job that hangs is free again at its timeout.
            busy.append(job.value)
            if len(busy) - busy.count(b"hangs") > slots:
                self._complaints.append(f"{actor.name} runs {busy} in {slots} slots")
            try:
                return await handle(job)
            finally:
                busy.remove(job.value)

        stop = threading.Event()
        self.run.world.scheduler.after(self.rng.uniform(0, 3) + 10 * self.plan.latency, stop.set)
        work = partial(self.make(actor, "q").work, actor.function(handler), concurrency=slots)
        try:
            await actor.call(partial(work, stop=stop, **options))
        except (errors.EtcdError, TimeoutError) as error:
            raise Violation(f"{error!r} escapes from {actor.name}") from error
        require(stop.is_set(), f"{actor.name} returns without a stop")

    def editable(self):
        """Only the workers' keys; the scenarios of claims meddle with the others."""
        return self.history.now(self.folder + b"worker/")

    async def finish(self, actor, role):
        while self.backlog():
            await self.round(actor)

    async def rush(self, actor):
        """With etcd's calls each worker sees all others come, so a whole burst takes too long."""
        if self.rng.random() < 0.1:
            await self.round(actor)

    def backlog(self):
        return len(self.history.now(self.folder + b"job/"))

    def is_disturbed(self):
        has_faults = self.run.world.network.troubles or "interrupts" in self.plan.faults
        return has_faults or self.edited or self.run.storm.was_full

    async def conclude(self):
        require(not self._complaints, str(self._complaints))
        require_one_marker_each(self.history, self.folder)
        await asyncio.sleep(TTL + 2)  # a worker that was stopped in an outage leaves its key


class Working(_Workers):
    """Each job is done or is a dead letter, and a job that always fails is never deleted.

    Without faults no attempt is lost, although workers stop at any moment.
    """

    def __init__(self, run):
        super().__init__(run)
        self._done = set()
        self._attempts = defaultdict(list)
        self._jobs = [b"job %d" % number for number in range(12)] + [b"fails", b"hangs"]
        self._result_ttl = self.rng.choice([None, 5])

    async def prepare(self, actor):
        if actor.program.number == 1:
            await actor.do(partial(self.make(actor, "q").put_many, self._jobs))

    async def round(self, actor):
        async def handle(job):
            self._attempts[job.value].append(job.attempt)
            await actor.sleep(6 if job.value == b"hangs" else self.rng.uniform(0, 0.5))
            if job.value == b"fails":
                raise KeyError
            self._done.add(job.value)
            return job.value

        options = {"attempts": 3, "retry_delay": 1, "job_timeout": 5}
        await self.work(actor, handle, result_ttl=self._result_ttl, **options)

    async def conclude(self):
        letters = self.history.now(self.folder + b"failed/")
        dead = [kv.value.rpartition(b"\n")[2] for kv in letters]
        require(self._done | set(dead) == set(self._jobs), f"jobs are lost: {self._done}, {dead}")
        # A thread's success counts after its timeout, if a fault has kept its worker that long.
        is_late = b"hangs" in self._done and self.is_disturbed()
        require(dead.count(b"fails") == 1, f"dead letters: {dead}")
        require(dead.count(b"hangs") in ({0, 1} if is_late else {1}), f"dead letters: {dead}")
        for job in self._jobs:
            attempts = self._attempts[job]
            require(max(attempts, default=0) <= 3, f"{job} has too many attempts")
            expected = [1, 2, 3] if job in {b"fails", b"hangs"} else [1]
            is_right = attempts == expected or self.is_disturbed()
            require(is_right, f"{job} has lost an attempt, or is done twice: {attempts}")
            has_result = bool(self.history.puts[b"1b" + job])
            require(
                has_result == (bool(self._result_ttl) and job not in dead)
                or (has_result and self.is_disturbed()),
                f"{job} has the wrong result",
            )
        await super().conclude()

    def keeps(self, kv):
        return kv.key.startswith(self.folder + b"failed/")


class Naming(_Workers):
    """A name has one job, which never runs twice at once, and whose last value is handled."""

    def __init__(self, run):
        super().__init__(run)
        self._puts = 0
        self._running = Counter()
        self._done = set()

    def roles(self):
        return [self._produce, *super().roles()]

    async def _produce(self, actor):
        self._puts += 1
        name = self.rng.choice([b"a", b"b"])
        put = partial(self.make(actor, "q").put, b"%b %d" % (name, self._puts), name=name)
        await actor.call(partial(put, delay=self.rng.choice([0, 0, 0, 1])))

    async def again(self, actor, role):
        with suppress(TimeoutError):
            await self._produce(actor)
        await self.finish(actor, role)

    async def round(self, actor):
        async def handle(job):
            self._running[job.name] += 1
            try:
                if self._running[job.name] > 1 and not self.is_disturbed():
                    self._complaints.append(f"{job.name} runs twice at once")
                await actor.sleep(self.rng.uniform(0, 1))
                if self.rng.random() < 0.3:
                    with suppress(errors.EtcdError):
                        await actor.do(partial(job.progress, job.value))
                if self.rng.random() < 0.3:
                    raise errors.Retry(self.rng.choice([0, 0.5]))
                self._done.add(job.value)
            finally:
                self._running[job.name] -= 1

        await self.work(actor, handle, attempts=1000, retry_delay=1)

    async def conclude(self):
        jobs = self.folder + b"job/"
        for state in self.history.since(1, jobs):
            names = [kv.value[:1] for kv in state]
            require(len(names) == len(set(names)), f"a name has two jobs: {state}")
        puts = [kv for _, kv, _ in self.history if kv.key.startswith(jobs) and kv.value]
        values = [kv.value for kv in puts]
        for name in (b"a", b"b"):
            written = [each for each in values if each.startswith(name)]
            # `progress` repeats a value, but must never bring back an earlier one.
            last = list(dict.fromkeys(written))[-1:]
            require(written[-1:] == last, f"progress has overwritten a new job: {written}")
            require(self._done >= set(last), f"{last} is put, and never handled")
        # A later job of the same name must not hide the loss of an earlier job's last value.
        lost = set({kv.key: kv.value for kv in puts}.values()) - self._done
        require(not lost, f"{sorted(lost)} is put, and never handled")
        await super().conclude()
