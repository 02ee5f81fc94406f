"""What the model asks of the scenario of a recipe."""

from collections import defaultdict
from functools import partial

from pykvd.client import delete, errors, mod_revision, put
from pykvd.client.services.cancellation import GRACE
from pykvd.common.levels import Level
from tests.harness.excuses import skips


class Violation(AssertionError):
    """A client has broken a promise of the manual."""


def require(condition, text):
    if not condition:
        raise Violation(text)


class Scenario:
    """Each worker repeats a role during the storm, and then has to `finish` without an error."""

    method = ""
    """The clients' method that makes the recipe."""
    ways = ("bare",)
    pause = 1.0
    """The most seconds between two rounds of a worker."""
    frees_room = False
    """Whether it has to work at a full quota, from level 5 on."""
    needs_namespace = False
    """Whether a tenant needs one, because the recipe has keys outside of its name."""

    def __init__(self, run):
        self.run, self.plan, self.history, self.rng = run, run.plan, run.history, run.world.rng
        self.base = run.namespace
        self.has_losses = self.plan.has_losses
        # Where no lease should end, one that is forgotten must not end either.
        self.ttl = self.rng.choice([3, 6]) if self.plan.has_losses else 600
        self.works_when_full = self.frees_room and self.plan.level >= Level.V0_7
        self.leases = {}
        """Those that programs keep for their recipes."""
        self.edited = set()
        """The keys that the operator has deleted or put again."""
        self.rewrites = defaultdict(list)
        """The revisions at which it has done that, by key; None while it has no answer."""
        self._objects = {}

    def make(self, actor, *arguments, **options):
        return getattr(actor.client, self.method)(*arguments, **options)

    def skips(self, check, *, excused):
        """Whether a check is left out; test_model.py limits how often."""
        return skips(self.run.counts, check, excused=excused)

    def kept(self, actor, make, name=None):
        """The actor's own object, or the one that its program shares."""
        key = actor.program if self.plan.shared else actor, name
        if key not in self._objects:
            self._objects[key] = make()
        return self._objects[key]

    def timeout(self):
        """For a call: none, one that ends at any of its steps, or a long one."""
        if self.run.is_stormy:
            short = 1e-3 + self.rng.uniform(0, 5 * self.plan.latency)
            return self.rng.choice([None, short, short, self.rng.uniform(0.5, 4)])
        return None

    def limit(self, seconds):
        """After how long a worker in the storm cancels a call that has no timeout."""
        if self.run.is_stormy:
            return seconds * (5 if "long outage" in self.plan.faults else 1)
        return None

    def check_patience(self, actor, error, began, timeout):
        """A call that has begun to wait outlasts any outage, until its own timeout."""
        seconds = 0.1 + 20 * self.plan.latency  # of the requests that precede a wait
        may_not_wait = self.run.troubled(actor, began - seconds, began + seconds)
        if self.skips("ends of waits", excused=may_not_wait):
            return
        if isinstance(error, errors.Unavailable) and not error.maybe_applied:
            is_late = timeout and self.run.now >= began + timeout
            require(is_late, f"the wait of {actor.name} ends with {error!r}")

    def must_know_of_losses(self, actor):
        """Whether a block has to raise LeaseLost after a loss, and only then."""
        return not self.skips("reports of losses", excused=self.run.troubled(actor))

    def has_cause(self, warning):
        """Whether the run has done what a warning of misuse says."""
        return False

    def may_lag(self, actor):
        """Whether what the actor gives up may take too long, and be left to the background."""
        return 4 * self.plan.latency > GRACE or self.run.troubled(actor)

    async def prepare(self, actor):
        """Once for each program, before the faults."""

    async def keep_lease(self, actor):
        """Give the actor's program a lease that outlives all faults, and so clears up nothing."""
        lease = self.leases[actor.program] = await actor.do(partial(actor.client.lease, 600))
        lease.keep_alive()

    def roles(self):
        """For each worker of a program, the coroutine function of one round."""
        return [self.round] * self.plan.workers

    async def round(self, actor):
        raise NotImplementedError

    async def meddle(self, operator):
        """Delete one of the recipe's keys, as an operator might."""
        await self._edit(operator, lambda key, _: delete(key))

    async def rewrite(self, operator):
        """Put one of the recipe's keys again, with its lease or without."""
        keeps_lease = self.rng.random() < 0.5
        await self._edit(operator, lambda key, value: put(key, value, ignore_lease=keeps_lease))

    async def _edit(self, operator, make):
        if keys := self.editable():
            kv = self.rng.choice(keys)
            self.edited.add(kv.key)
            same = mod_revision(key := kv.key.removeprefix(self.base)) == kv.mod_revision
            self.rewrites[kv.key].append(None)
            if done := await operator.txn().when(same).then(make(key, kv.value)).commit():
                self.rewrites[kv.key].append(done.revision)
            self.rewrites[kv.key].remove(None)

    def editable(self):
        return self.history.now(self.base)

    def is_operators(self, kv):
        """Whether the operator has taken a key off its lease, so that it stays."""
        first = self.history.at(kv.create_revision, kv.key)[0]
        return kv.key in self.edited and first.lease and not kv.lease

    async def mend(self, operator):
        """Do what the manual asks of a program after faults."""

    async def finish(self, actor, role):
        await role(actor)

    async def again(self, actor, role):
        """A further round, right after `finish`."""
        await self.finish(actor, role)

    async def rush(self, actor):
        """What each caller of a burst does; it has to succeed."""
        await self.finish(actor, self.round)

    async def conclude(self):
        """Check the whole, once all workers have finished."""

    def keeps(self, kv):
        """Whether a key may stay in the end."""
        return False

    def backlog(self):
        """How many jobs wait for a worker."""
        return 0

    def state(self):
        return [kv.key for kv in self.history.now(self.base)]
