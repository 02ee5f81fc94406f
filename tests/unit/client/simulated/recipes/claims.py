"""Claims: one worker at a time has an item, which leaves only when it is finished or set aside."""

from contextlib import suppress
from functools import partial

from pykvd.client import errors, put, version
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BLOCKS
from tests.unit.client.simulated.recipes.queues import Queueing
from tests.unit.client.simulated.recipes.scenario import require


class WorkFailed(Exception):
    pass


class Claiming(Queueing):
    ways = BLOCKS
    needs_namespace = True

    def __init__(self, run):
        super().__init__(run)
        self._attempts = self.rng.choice([None, 2, 3])
        self._limited_from = float("inf") if self.rng.random() < 0.3 else 0
        """The revision from which workers give `attempts`."""
        self._delay = self.rng.choice([0, 0, 2])
        self._grows = self.rng.random() < 0.3
        if any("quota" in each for each in self.plan.faults):
            self.ttl = min(self.ttl, 6)  # it delays an item that cannot be set aside
        self._has_room = False
        self._told = []
        """The claims that workers were told of."""
        self._given_up = []
        """When each claim that was interrupted or ran out of time began, and when it ended."""
        self._lost_attempts = {}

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
            if self._delay and not (job.was_lost or self.is_disturbed(actor)):
                job.item.not_before = job.ended + self._delay * (
                    min(job.attempt, 3) if self._grows else 1
                )
        except errors.LeaseLost:
            if self.must_know_of_losses(actor):
                require(job.is_lost(), f"{actor.name} has lost nothing")
            raise
        except (GaveUp, TimeoutError, errors.Unavailable) as error:
            if not job.item:
                self.check_empty(actor, error)
                self.check_patience(actor, error, job.began, timeout)
                self.check_awake(actor, job.began)
            is_late = self.run.now - job.began >= min(timeout or 5, 5)
            if is_late or not isinstance(error, errors.Unavailable):
                self._given_up.append((job.began, self.run.now))
            raise
        else:
            job.check_end()

    def has_cause(self, warning):
        if "times, and will" in warning:
            items = [kv for value in self.items for kv in self.puts_of(value)]
            return any(len(self.claims_of(kv)) >= 10 for kv in items)
        return False

    def is_disturbed(self, actor):
        interrupts = self.plan.way != "with" or "interrupts" in self.plan.faults
        return interrupts or self.run.troubled(actor) or self.run.storm.was_full

    def hides(self, kv):
        if not kv.lease:
            return super().hides(kv)
        if (
            len(self.plan.clients) * self.plan.workers + self.plan.burst > 1
            or self.run.storm.was_full
        ):
            return True  # it may be on its way to another worker
        if self._was_given_up(kv) or self.plan.rounds > 1 or self.edited:
            return True
        is_delay = any(each.mod_revision == kv.mod_revision for each in self._puts(b"__delays/"))
        return is_delay or any(each.create_revision == kv.create_revision for each in self._told)

    def _was_given_up(self, claim):
        time = self.history.time_of(claim.mod_revision)
        return any(began <= time <= ended + 1 for began, ended in self._given_up)

    def is_taken(self, value):
        """Whether a worker's claim hid the item just before its deletion."""
        kv = self.puts_of(value)[-1]
        claims = self.history.at(
            self.history.end_of(kv) - 1, self.hiding + kv.key[len(self.prefix) :]
        )
        return any(each.lease == told.lease for each in claims for told in self._told)

    def _puts(self, prefix):
        return [kv for kv in self.history.puts[b""] if kv.key.startswith(self.base + prefix)]

    def claims_of(self, kv):
        key = self.hiding + kv.key.removeprefix(self.prefix)
        return [each for each in self._puts(self.hidden_by) if each.key == key and each.lease]

    def told(self, actor, claim, kv, since):
        """The key that hides an item from others while this worker has it."""
        lease = claim.held().lease
        mine = next((each for each in self.claims_of(kv) if each.lease == lease), None)
        require(mine and mine not in self._told, f"{actor.name} has no claim of {kv.value}")
        require(claim.key == kv.key.removeprefix(self.base), f"{actor.name} is told {claim.key}")
        self._told.append(mine)
        self.check_order(actor, kv, since, mine.mod_revision)
        return mine

    def check_attempt(self, attempt, attempts, kv):
        if self.skips("attempts", excused=self.is_edited(kv)):
            return
        require(1 <= attempt <= len(self.claims_of(kv)), f"{kv.value} has no attempt {attempt}")
        if attempts and not self.skips("the limit of attempts", excused=self.run.storm.was_full):
            least = self.items[kv.value].tries
            require(least <= attempt <= self._attempts, f"{kv.value} comes as attempt {attempt}")
            if attempt != least and not self.plan.has_outages:
                self._lost_attempts.setdefault(kv.value, self.run.now)

    async def conclude(self):
        await super().conclude()
        # Only now: a claim that gives up frees its item before its call returns.
        for value, time in self._lost_attempts.items():
            is_excused = any(began <= time for began, _ in self._given_up)
            require(is_excused, f"{value} has lost an attempt")

    async def meddle(self, operator):
        """Or leave a claim without a lease, as `make-mirror` and `import` do."""
        if self.rng.random() < 0.5:
            await super().meddle(operator)
        elif waiting := self.waiting():
            item = self.rng.choice(waiting).key.removeprefix(self.base)
            is_free = version(self.hidden_by + item) == 0, version(item) > 0
            self.has_copies = True
            await operator.txn().when(*is_free).then(put(self.hidden_by + item, "")).commit()

    async def rewrite(self, operator):
        self.has_copies = True
        await super().rewrite(operator)

    def waiting(self):
        """Without room, an item that has used its attempts stays instead of being set aside."""
        may_stay = self.run.storm.was_full and not self._has_room
        return [kv for kv in super().waiting() if not (may_stay and self._has_used_all(kv))]

    def _has_used_all(self, kv):
        claims = [each for each in self.claims_of(kv) if each.mod_revision > self._limited_from]
        return self._attempts and (len(claims) >= self._attempts or self.is_meddled_with(kv))

    async def drain(self, actor):
        self._has_room = True
        await super().drain(actor)
        with suppress(TimeoutError):  # an idle worker deletes what deleted items have left
            await self.take(actor, 2.0)

    def _aside(self):
        return self.history.now(self.base + b"__failed/q/")

    def check_fate(self, value, item, keys):
        require(len(keys) == 1, f"{value} was put {len(keys)} times")
        aside = [kv for kv in self._aside() if kv.value == value]
        require(item.is_done or aside, f"{value} is gone, but neither finished nor set aside")
        require(len(aside) <= 1, f"{value} is set aside {len(aside)} times")
        require(self._has_used_all(keys[0]) or not aside, f"{value} is set aside too early")

    def keeps(self, kv):
        return super().keeps(kv) or kv in self._aside()


class _Job:
    """One `with` block of a claim."""

    def __init__(self, scenario, actor, claim, attempts):
        self._attempts, self.item = attempts, None
        self._scenario, self._actor, self._claim = scenario, actor, claim
        self._run, self._history, self._rng = scenario.run, scenario.history, scenario.rng
        self._since, self.began = self._history.revision, self._run.now
        self.was_lost = self._gives_back = False

    async def work(self, value):
        scenario, actor = self._scenario, self._actor
        scenario.check_awake(actor, self.began)
        self.item, self._kv = scenario.delivered(actor, value), scenario.puts_of(value)[-1]
        self._mine = scenario.told(actor, self._claim, self._kv, self._since)
        self.item.tries += bool(self._attempts)
        self.attempt = self._claim.attempt
        scenario.check_attempt(self.attempt, self._attempts, self._kv)
        await actor.sleep(self._rng.uniform(0, self._rng.choice([0.05, 0.5, 0.5, 4])))
        with suppress(errors.Unavailable, errors.NoSpace):
            done = await actor.do(actor.client.txn().when(self._claim.held()).commit)
            require(bool(done) != self.is_lost(done.revision), f"held() of {actor.name} is wrong")
            if self._rng.random() < 0.2:
                is_saved = await actor.do(partial(self._claim.progress, self._kv.value))
                has_cause = is_saved or self.is_lost() or scenario.is_edited(self._kv)
                require(has_cause, f"the progress of {actor.name} is refused")
        self.was_lost, self.ended = self.is_lost(), self._run.now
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
                self.item.is_done = True

    def _has_claim(self, revision):
        claims = self._history.at(revision or self._history.revision, self._mine.key)
        return any(each.lease == self._mine.lease for each in claims)

    def is_lost(self, revision=None):
        """Whether the claim has expired; nothing else may end it."""
        if self._has_claim(revision):
            return False
        has_cause = self._mine.lease in self._history.expired or self._scenario.is_edited(self._kv)
        require(has_cause, f"another has ended the claim of {self._actor.name}")
        return True

    def check_end(self):
        """After a block that has ended without an error."""
        name, value = self._actor.name, self._kv.value
        if self._scenario.must_know_of_losses(self._actor):
            require(not self.was_lost, f"{name} has lost in silence")
        if self._gives_back:
            require(not self._has_claim(None), f"{value} is given back and stays hidden")
        else:
            self._check_finished()

    def _check_finished(self):
        """The item is deleted with its claim, unless the operator has put it since that began."""
        value, ended = self._kv.value, self._history.end_of(self._mine) or self._history.revision
        rewrites = self._scenario.rewrites[self._kv.key]
        if any(self._mine.mod_revision < each < ended for each in rewrites if each):
            is_deleted = self._history.end_of(self._kv) == ended
            require(
                not is_deleted or self._scenario.may_be_removed(self._kv),
                f"{value} is put again, and deleted undelivered",
            )
        elif None not in rewrites:
            require(not self._history.has(self._kv), f"{value} is finished and stays")


class ClaimingByPriority(Claiming):
    method = "priority_queue"
