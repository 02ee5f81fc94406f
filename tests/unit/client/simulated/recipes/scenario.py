"""What the model asks of the scenario of a recipe."""

from pykvd.client.services.cancellation import GRACE
from pykvd.common.levels import Level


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

    def __init__(self, run):
        self.run, self.plan, self.history, self.rng = run, run.plan, run.history, run.world.rng
        self.base = run.namespace
        # Where no lease should end, one that is forgotten must not end either.
        self.ttl = self.rng.choice([3, 6]) if self.plan.has_losses else 600
        self.works_when_full = self.frees_room and self.plan.level >= Level.V0_7
        self.leases = {}
        """Those that programs keep for their recipes."""
        self._objects = {}

    def make(self, actor, *arguments, **options):
        return getattr(actor.client, self.method)(*arguments, **options)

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

    def may_lag(self, actor):
        """Whether what the actor gives up may take too long, and be left to the background."""
        return 4 * self.plan.latency > GRACE or self.run.troubled(actor)

    async def prepare(self, actor):
        """Once for each program, before the faults."""

    def roles(self):
        """For each worker of a program, the coroutine function of one round."""
        return [self.round] * self.plan.workers

    async def round(self, actor):
        raise NotImplementedError

    async def meddle(self, operator):
        """Change the recipe's keys as an operator might."""

    async def mend(self, operator):
        """Do what the manual asks of a program after faults."""

    async def finish(self, actor, role):
        await role(actor)

    async def conclude(self):
        """Check the whole, once all workers have finished."""

    def keeps(self, kv):
        """Whether a key may stay in the end."""
        return False

    def state(self):
        return [kv.key for kv in self.history.now(self.base)]
