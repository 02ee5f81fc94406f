"""Model of `claim`: a job has one worker at a time, and ends finished or as a dead letter."""

from collections import defaultdict
from contextlib import suppress
from functools import partial

from pykvd.client import errors
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BLOCKS
from tests.unit.client.simulated.recipes.queues import Queueing, id_of
from tests.unit.client.simulated.recipes.scenario import require


class WorkFailed(Exception):
    pass


class Claiming(Queueing):
    ways = BLOCKS

    def __init__(self, run):
        super().__init__(run)
        self._attempts = self.rng.choice([None, 2, 3])
        self._limited_from = float("inf") if self.rng.random() < 0.3 else 0
        """The revision from which workers give `attempts`."""
        self._delay = self.rng.choice([0, 0, 2])
        self._grows = self.rng.random() < 0.3
        if any("quota" in each for each in self.plan.faults):
            self.ttl = min(self.ttl, 6)  # a claim that finds no room for its ending has to expire
        self._runs, self._changes_seen = defaultdict(list), 0
        self._told = []
        """The run markers that workers were told of."""

    async def mend(self, operator):
        self._limited_from = min(self._limited_from, self.history.revision)

    def _make(self, actor, timeout):
        attempts = self._attempts if self._limited_from <= self.history.revision else None
        options = {"ttl": self.ttl, "attempts": attempts, "retry_delay": self._delay}
        if self._grows:
            options["retry_delay"] = lambda attempt: self._delay * min(attempt, 3)
        blocking = self.waits() or self.plan.shared
        queue = self.queue(actor)
        claim = queue.claim(timeout=timeout, blocking=blocking, on_lost="raise", **options)
        return claim, timeout, attempts

    async def take(self, actor, timeout):  # noqa: ASYNC109
        make = partial(self._make, actor, timeout)
        # A shared claim has the timeout of the call that made it.
        name = self.run.is_stormy, self._limited_from
        claim, timeout, attempts = self.kept(actor, make, name) if self.plan.shared else make()
        job = _Job(self, actor, claim, attempts)
        try:
            await actor.within(claim, job.work, limit=self.limit(10))
        except WorkFailed:
            if self._delay and not (job.is_ever_lost() or self.is_disturbed(actor)):
                delay = self._delay * (min(job.attempt, 3) if self._grows else 1)
                job.item.not_before = self.not_before(delay) - (self.run.now - job.ended)
        except errors.LeaseLost:
            if self.must_know_of_losses(actor):
                require(job.is_ever_lost(), f"{actor.name} has lost nothing")
            raise
        except (GaveUp, TimeoutError, errors.Unavailable) as error:
            if not job.item:
                self.check_empty(actor, error)
                self.check_patience(actor, error, job.began, timeout)
                self.check_awake(actor, job.began)
            raise
        else:
            job.check_end()

    def has_cause(self, warning):
        if "times, and will" in warning:
            jobs = [kv for value in self.items for kv in self.puts_of(value)]
            return any(len(self.runs_of(kv)) >= 10 for kv in jobs)
        return False

    def is_disturbed(self, actor):
        interrupts = self.plan.way != "with" or "interrupts" in self.plan.faults
        return interrupts or self.run.troubled(actor) or self.run.storm.was_full

    def is_taken(self, value):
        """Whether a live worker had the job just before its deletion."""
        kv = self.puts_of(value)[-1]
        before = self.history.end_of(kv) - 1
        running = [each for each in self.at(before, b"run/") if id_of(each) == id_of(kv)]
        return any(self.worker_of(each, before) for each in running)

    def runs_of(self, kv):
        """The run markers that takes have made for a job."""
        for _, each, _ in self.history.changes[self._changes_seen :]:
            if each.version == 1 and each.key.startswith(self.folder + b"run/"):
                self._runs[id_of(each)].append(each)
        self._changes_seen = len(self.history.changes)
        return self._runs[id_of(kv)]

    def told(self, actor, claim, kv):
        """The marker by which this worker has the job; None if it has lost it already."""
        require(claim.key == kv.key.removeprefix(self.base), f"{actor.name} is told {claim.key}")
        revision = claim.held().mod_revision
        mine = next((each for each in self.runs_of(kv) if each.mod_revision == revision), None)
        if not revision and self.plan.has_losses:
            return None
        require(mine and mine not in self._told, f"{actor.name} has no claim of {kv.value}")
        self._told.append(mine)
        self.check_order(actor, kv, mine.mod_revision)
        return mine

    def check_attempt(self, attempt, attempts, kv):
        if self.skips("attempts", excused=self.is_edited(kv)):
            return
        require(1 <= attempt <= len(self.runs_of(kv)), f"{kv.value} has no attempt {attempt}")
        if attempts and not self.skips("the limit of attempts", excused=self.run.storm.was_full):
            least = self.items[kv.value].tries
            require(least <= attempt <= self._attempts, f"{kv.value} comes as attempt {attempt}")
            # A claim that gives up before its block uses no attempt, but an interrupted one may.
            is_exact = not (self.plan.has_losses or self._is_interrupted())
            require(attempt == least or not is_exact, f"{kv.value} has lost an attempt")

    def _is_interrupted(self):
        return "interrupts" in self.plan.faults or self._limited_from

    async def drain(self, actor):
        await super().drain(actor)
        with suppress(TimeoutError):  # an idle worker deletes what the operator has left
            await self.take(actor, 2.0)

    def _dead_letters(self):
        return self.at(self.history.revision, b"failed/")

    def check_fate(self, value, item, keys):
        require(len(keys) == 1, f"{value} was put {len(keys)} times")
        is_dead = any(id_of(kv) == id_of(keys[0]) for kv in self._dead_letters())
        require(
            item.finished_by or is_dead, f"{value} is gone, but neither finished nor a dead letter"
        )
        has_used_all = self._attempts and len(self.runs_of(keys[0])) >= self._attempts
        require(has_used_all or not is_dead, f"{value} is a dead letter too early")

    def keeps(self, kv):
        return super().keeps(kv) or kv.key.startswith(self.folder + b"failed/")


class _Job:
    """One `with` block of a claim."""

    def __init__(self, scenario, actor, claim, attempts):
        self._attempts, self.item = attempts, None
        self._scenario, self._actor, self._claim = scenario, actor, claim
        self._run, self._history, self._rng = scenario.run, scenario.history, scenario.rng
        self.began = self._run.now
        self.was_lost = self._gives_back = False

    async def work(self, value):
        scenario, actor = self._scenario, self._actor
        scenario.check_awake(actor, self.began)
        self.item, self._kv = scenario.delivered(actor, value), scenario.puts_of(value)[-1]
        self._mine = scenario.told(actor, self._claim, self._kv)
        self.item.tries += bool(self._attempts)
        self.attempt = self._claim.attempt
        scenario.check_attempt(self.attempt, self._attempts, self._kv)
        await actor.sleep(self._rng.uniform(0, self._rng.choice([0.05, 0.5, 0.5, 4])))
        with suppress(errors.Unavailable, errors.NoSpace):
            await self._check_guard()
            if self._rng.random() < 0.2:
                is_saved = await actor.do(partial(self._claim.progress, self._kv.value))
                has_cause = is_saved or self._is_lost() or scenario.is_edited(self._kv)
                require(has_cause, f"the progress of {actor.name} is refused")
        self.was_lost, self.ended = self._is_lost(), self._run.now
        match self._rng.choice(["finishes"] * 6 + ["fails"] * 3 + ["gives back"]):
            case "fails":
                actor.note(f"fails at {value}")
                raise WorkFailed
            case "gives back":
                actor.note(f"gives {value} back")
                self.item.tries -= bool(self._attempts)
                self._gives_back = True
                await actor.do(self._claim.give_back)
            case _:
                self.item.finished_by.append(self)

    async def _check_guard(self):
        """The guard holds while this worker has the job, unless it has stopped renewing."""
        actor = self._actor
        done = await actor.do(actor.client.txn().when(self._claim.held()).commit)
        if done:
            require(not self._is_lost(done.revision), f"held() of {actor.name} is wrong")
        else:
            is_lost = self._is_lost(done.revision) or self._run.troubled(actor)
            require(is_lost, f"held() of {actor.name} is wrong")

    def _has_marker(self, revision):
        return self._mine is not None and self._mine in self._history.at(revision, self._mine.key)

    def _is_lost(self, revision=None):
        """Whether the claim has ended; only an expiry, an operator or `cancel` may end it."""
        scenario, mine = self._scenario, self._mine
        revision = revision or self._history.revision
        if mine is None:
            return True
        if self._has_marker(revision) and scenario.worker_of(mine, revision):
            return False
        require(self.is_ever_lost(), f"another has ended the claim of {self._actor.name}")
        return True

    def is_ever_lost(self):
        scenario, mine = self._scenario, self._mine
        if mine is None:
            return True
        worker = scenario.worker_of(mine, mine.mod_revision)
        is_edited = scenario.is_edited(self._kv) or worker.key in scenario.edited
        # The success of a claim that was lost still removes the job, also from its next taker.
        is_overtaken = any(each is not self and each.was_lost for each in self.item.finished_by)
        return worker.lease in self._history.expired or is_edited or is_overtaken

    def check_end(self):
        """After a block that has ended without an error."""
        name, value = self._actor.name, self._kv.value
        if self._scenario.must_know_of_losses(self._actor):
            require(not self.was_lost, f"{name} has lost in silence")
        if self._gives_back:
            is_hidden = self._has_marker(self._history.revision)
            require(not is_hidden, f"{value} is given back and stays hidden")
        else:
            require(not self._history.has(self._kv), f"{value} is finished and stays")


class ClaimingByPriority(Claiming):
    method = "priority_queue"
