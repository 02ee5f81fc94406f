"""Locks, semaphores, elections and `lead`: no holder too many, and each that is told so holds."""

import math
import re
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from itertools import takewhile

from pykvd.client import create_revision, delete, errors
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE, BLOCKS
from tests.unit.client.simulated.recipes.scenario import Scenario, require

NOTICE = 3.0
"""Seconds in which a holder with a sound connection learns that its key is gone."""


class Line(Scenario):
    """Checks what contenders are told against the keys below `x/`."""

    def __init__(self, run):
        super().__init__(run)
        self.prefix = self.base + b"x/"
        self._won = set()
        self._taken_away = set()
        """The creations of the keys that the operator has deleted."""

    def won(self, actor, revision, since):
        """The key of a contender that was told that it holds, by a call made at `since`."""
        actor.note(f"holds with revision {revision}")
        # A key that the operator has taken off its lease stays, also after its acquisition.
        lines = [
            [kv for kv in line if kv.lease or kv.create_revision == revision]
            for line in self.history.since(since, self.prefix)
        ]
        first = [kv for line in lines for kv in self.holders(line)]
        key = next((kv for kv in first if kv.create_revision == revision), None)
        require(key, f"{actor.name} has won, but revision {revision} was never first in line")
        require(revision not in self._won, f"{actor.name} is the second holder of {revision}")
        self._won.add(revision)
        return key

    def holders(self, line):
        return line[:1]

    def is_lost(self, actor, key):
        """Whether a holder's key is gone, which no other contender may cause."""
        if self.history.has(key):
            return False
        has_cause = key.lease in self.history.expired
        has_cause |= key.create_revision in self._taken_away
        require(has_cause, f"{actor.name} holds, and another has released {key.key}")
        return True

    def has_left(self, key):
        return not self.history.has(key) or (
            key.key in self.edited and key.lease not in self.run.world.store.leases
        )

    def check_belief(self, actor, key, *, holds):
        is_lost = self.is_lost(actor, key)
        if self.skips("what a holder believes", excused=self.run.troubled(actor)):
            return
        if not is_lost:
            require(holds, f"{actor.name} holds and is told otherwise")
        elif holds:
            seconds = self.run.now - self.history.time_of(self.history.end_of(key))
            require(seconds < NOTICE, f"{actor.name} still holds {seconds:.1f} s after its loss")

    async def commit_guarded(self, actor, key, condition):
        done = await actor.do(actor.client.txn().when(condition).commit)
        holds = self.history.has(key, done.revision)
        require(bool(done) == holds, f"held() of {actor.name} is {bool(done)}")

    async def meddle(self, operator):
        if line := self.history.now(self.prefix):
            key = self.rng.choice([line[0], self.rng.choice(line)])
            # With a program's own lease, its next contender has the same key.
            self._taken_away.add(key.create_revision)
            same = create_revision(name := key.key.removeprefix(self.base)) == key.create_revision
            await operator.txn().when(same).then(delete(name)).commit()


class Contest(Line):
    """A lock or an election. The helpers of the `pool` ways are threads that stay, or tasks."""

    ways = (*BLOCKS, *BARE, "with", "pool", "pool", "pool takes", "pool releases")

    def __init__(self, run):
        super().__init__(run)
        if self.plan.way == "pool takes":  # only `thread_local=False` lets them share
            self.plan = self.plan._replace(shared=False)
        self._gives_lease = self.rng.random() < 0.4
        self.works_when_full &= not self._gives_lease
        self._contexts = {}
        """For each actor, the context in which it has last won."""
        self._late = {}
        """For each object, a context that was copied in a block which has ended since."""

    async def prepare(self, actor):
        if self._gives_lease:
            await self.keep_lease(actor)

    def keeps(self, kv):
        return kv.key.startswith(self.base + b"x\0")  # the marker under a program's lease

    def _make(self, actor):
        options = {"thread_local": False} if self.plan.way == "pool" else {}
        options |= {"lease": self.leases.get(actor.program), "timeout": self.timeout()}
        options |= {"on_lost": "raise"} if self.method == "election" else {}
        return self.make(actor, "x", ttl=self.ttl, **options)

    async def round(self, actor):
        contender = self.kept(actor, partial(self._make, actor), self.run.is_stormy)
        await (self._block if self.plan.way in BLOCKS else self._bare)(actor, contender)

    async def _block(self, actor, contender):
        since, keys, was_lost = self.history.revision, [], False

        async def body(_):
            nonlocal was_lost
            self._contexts[actor] = copy_context()
            keys.append(self.won(actor, contender.revision, since))
            await self._check_late_helper(actor, contender)
            await self._hold(actor, contender, *keys)
            was_lost = self.is_lost(actor, *keys)

        try:
            await actor.within(contender, body)
        except errors.LeaseLost:
            if keys and self.must_know_of_losses(actor):
                is_true = self.is_lost(actor, *keys)
                require(is_true, f"the block of {actor.name} reports a loss without one")
            raise
        if self.must_know_of_losses(actor):
            require(not was_lost, f"{actor.name} is not told of its loss")
        self._check_gone(actor, *keys)
        self._late[contender] = self._contexts[actor]

    async def _check_late_helper(self, actor, contender):
        """A task that an earlier block has started must not get the present holder's guard."""
        if context := self._late.get(contender):
            with suppress(RuntimeError, errors.Unavailable):
                guard = context.run(contender.held)
                done = await actor.do(actor.client.txn().when(guard).commit)
                require(not done, f"a late helper passes the guard of {actor.name}")

    async def _win(self, actor, take, *, elsewhere):
        """Call `take`, and keep the context from which helpers inherit the acquisition."""

        async def winning():
            has_won = await actor.call(take)
            self._contexts[actor] = copy_context()
            return has_won

        return await (actor.elsewhere(winning) if elsewhere else winning())

    def _token(self, actor, contender):
        return self._contexts[actor].run(getattr, contender, "revision")

    async def _bare(self, actor, contender):
        since, way = self.history.revision, self.plan.way
        try:
            take = partial(self.take, contender, self.timeout())
            has_won = await self._win(actor, take, elsewhere=way in {"pool", "pool takes"})
        except (GaveUp, errors.EtcdError):
            await self._check_outsider(actor, contender)
            raise
        if not has_won:
            await self._check_outsider(actor, contender)
        elif way == "pool" and self.plan.shared and self.has_several_acquisitions():
            # The object means the earliest unreleased acquisition, which may be another's.
            await actor.sleep(self.rng.uniform(0, 1))
            await actor.call(partial(self.release, contender), elsewhere=True)
        else:
            key = self.won(actor, self._token(actor, contender), since)
            await self._hold(actor, contender, key)
            await self._release(actor, contender, key)

    def has_several_acquisitions(self):
        return self.plan.has_losses

    async def _hold(self, actor, contender, key):
        for _ in range(self.rng.randint(1, 2)):
            await actor.sleep(self.rng.uniform(0, self.rng.choice([0.05, 0.5, 0.5, 4])))
            self.check_belief(actor, key, holds=self.holds(contender))
            await self.check_guard(actor, key, contender)
        self.is_lost(actor, key)

    async def check_guard(self, actor, key, contender):
        with suppress(errors.Unavailable):
            await self.commit_guarded(actor, key, self._contexts[actor].run(contender.held))

    async def _release(self, actor, contender, key):
        release = partial(self.release, contender)
        try:
            if self.plan.way in {"pool", "pool releases"}:
                await self._release_elsewhere(actor, contender, key)
            else:
                await actor.call(release)
        except RuntimeError:
            is_ambiguous = self.plan.way == "pool releases" and self.plan.shared
            if not (is_ambiguous and (self.plan.has_outages or self._taken_away)):
                raise
            await actor.call(release)
        self._check_gone(actor, key)

    async def _release_elsewhere(self, actor, contender, key):
        await actor.call(partial(self.release, contender), elsewhere=True)

    def _check_gone(self, actor, key):
        is_gone = self.skips("keys that stay", excused=self.run.troubled(actor)) or self.has_left(
            key
        )
        require(is_gone, f"{actor.name} has released, and {key.key} still holds")

    async def _check_outsider(self, actor, contender):
        """One whose attempt has failed does not hold, and cannot release for another."""
        if self.plan.way != "pool":
            require(not self.holds(contender), f"{actor.name} has not won, and is told it holds")
            if self.plan.shared and self.rng.random() < 0.5:
                with suppress(RuntimeError):
                    await actor.do(partial(self.release, contender))


class Locking(Contest):
    method = "lock"
    frees_room = True

    def take(self, lock, timeout):
        if timeout and self.rng.random() < 0.3:
            return lock.acquire(blocking=False)
        return lock.acquire(timeout=timeout)

    def holds(self, lock):
        return lock.locked

    def release(self, lock):
        return lock.release()


def n_of(key):
    return int(match[1]) if (match := re.search(rb"x/of-(\d+)/", key.key)) else 1


class Limiting(Locking):
    """A semaphore. In some runs, callers in the storm give another `n`."""

    method = "semaphore"
    ways = (*BLOCKS, *BARE, "with", "pool")

    def __init__(self, run):
        super().__init__(run)
        self._n = self.rng.choice([1, 2, 2, 3])
        self._has_dissent = self.rng.random() < 0.3

    def make(self, actor, name, **options):
        return super().make(actor, name, self._n, **options)

    def has_several_acquisitions(self):
        return True

    def holders(self, line):
        n = n_of(line[0]) if line else 0
        return list(takewhile(lambda kv: n_of(kv) == n, line[:n]))

    def won(self, actor, revision, since):
        key = super().won(actor, revision, since)
        if not self.skips(
            "waits for a free place", excused=self.run.troubled(actor) or self.edited
        ):
            lines = enumerate(self.history.since(revision, self.prefix), revision)
            free = next(at for at, line in lines if key in self.holders(line))
            seconds = self.run.now - self.history.time_of(free)
            require(seconds < NOTICE, f"{actor.name} has waited {seconds:.1f} s for a free place")
        return key

    async def round(self, actor):
        since, n = self.history.revision, self._n
        try:
            if self._has_dissent and self.run.is_stormy and self.rng.random() < 0.3:
                n = self.rng.choice([n - 1 or 3, n + 1])
                other = actor.client.semaphore("x", n, ttl=self.ttl)
                await self._block(actor, other)
            else:
                await super().round(actor)
        except errors.SemaphoreMismatch:
            lines = self.history.since(since, self.prefix)
            oldest = [line[0] for line in lines if line]
            has_cause = any(n_of(kv) != n for kv in oldest) or self.edited
            require(has_cause, f"{actor.name} is refused, and agrees with the holders")


@dataclass
class LateResign:
    """A helper's `resign` for a lead that is lost. By the manual it ends the object's next lead."""

    program: object
    key: object
    since: int = 0
    until: float = math.inf


class Electing(Contest):
    method = "election"

    def __init__(self, run):
        super().__init__(run)
        self._late_resigns = []
        self._programs = {}
        """The program of each leader, by the creation of its key."""

    def take(self, election, timeout):
        return election.campaign("elected", timeout=timeout)

    def holds(self, election):
        return election.leading

    def release(self, election):
        return election.resign()

    async def _release_elsewhere(self, actor, election, key):
        late = LateResign(actor.program, key)

        def resign():
            if self.plan.shared and (Contest.has_left(self, key) or self._is_exposed(key)):
                late.since = self.history.revision
                self._late_resigns.append(late)
            return election.resign()

        try:
            await actor.call(resign, elsewhere=True)
        finally:
            late.until = self.history.revision

    def won(self, actor, revision, since):
        self._programs[revision] = actor.program
        return super().won(actor, revision, since)

    def _is_exposed(self, key):
        """Whether a late `resign` of the same object may have ended this lead."""
        return any(
            late.program == self._programs[key.create_revision]
            and late.key != key
            and (
                self.history.has(key, late.since) or late.since < key.create_revision <= late.until
            )
            for late in self._late_resigns
        )

    def _skips_for(self, key):
        return self.skips("leads beside a late resign", excused=self._is_exposed(key))

    def is_lost(self, actor, key):
        return not self.history.has(key) if self._skips_for(key) else super().is_lost(actor, key)

    def check_belief(self, actor, key, *, holds):
        if holds or not self._skips_for(key):  # else that resign may be on its way
            super().check_belief(actor, key, holds=holds)

    async def check_guard(self, actor, key, election):
        if self._skips_for(key):
            return
        try:
            await super().check_guard(actor, key, election)
        except RuntimeError:
            # A late `resign` may also have ended an acquisition whose key was gone already.
            program = self._programs[key.create_revision]
            is_ended = any(
                late.program == program and late.key != key and key.create_revision <= late.until
                for late in self._late_resigns
            )
            if self.history.has(key) or not is_ended:
                raise

    def has_left(self, key):
        return self._skips_for(key) or super().has_left(key)

    async def _hold(self, actor, election, key):
        await super()._hold(actor, election, key)
        try:
            await actor.do(partial(election.proclaim, actor.name))
            leader = await actor.do(election.leader)
        except (errors.ElectionNotLeader, errors.ElectionNoLeader):
            self.check_belief(actor, key, holds=False)
        except (errors.Unavailable, errors.NoSpace):
            pass
        else:
            is_told = leader.value == actor.name.encode() or self.is_lost(actor, key)
            require(is_told, f"{actor.name} leads, and others see {leader.value}")

    async def _release(self, actor, election, key):
        """A candidate that has lost the lead may just campaign again."""
        may_skip = self.plan.way in {*BARE, "pool takes"} and self.run.is_stormy
        while may_skip and not election.leading and self.is_lost(actor, key):
            since, take = self.history.revision, partial(self.take, election, None)
            if await self._win(actor, take, elsewhere=self.plan.way == "pool takes"):
                key = self.won(actor, self._token(actor, election), since)
                await self._hold(actor, election, key)
            may_skip = False
        await super()._release(actor, election, key)


class Leading(Line):
    """The work lets an `Unavailable` out, which ends `lead` only if the term still lasts."""

    method = "lead"
    ways = BARE

    async def round(self, actor):
        since, results, late_failures = self.history.revision, [], []

        async def work(term):
            key = self.won(actor, term.revision, since)
            for _ in range(self.rng.randint(1, 8)):
                self.check_belief(actor, key, holds=term.leading)
                if not term.leading:
                    return "too late"
                require(key.lease not in self.history.expired, f"{actor.name} leads for too long")
                await actor.sleep(self.rng.uniform(0, 0.5))
            try:
                await self.commit_guarded(actor, key, term.held())
            except errors.Unavailable as error:
                if not term.leading:
                    late_failures.append(error)
                raise
            results.append(key)
            return key

        lead = partial(self.make, actor, "x", actor.function(work), ttl=self.ttl)
        try:
            key = await actor.call(lead)
        except errors.Unavailable as error:
            require(error not in late_failures, f"an outage ends the lead of {actor.name} for good")
            raise
        require(results and key is results[-1], f"lead gives {actor.name} the result {key}")
        is_gone = self.skips("keys that stay", excused=self.may_lag(actor)) or self.has_left(key)
        require(is_gone, f"{actor.name} has not resigned")
