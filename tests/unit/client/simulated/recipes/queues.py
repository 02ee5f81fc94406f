"""Queues: every item is finished, waiting or set aside, and items come in their order."""

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from pykvd.client import errors, put, version
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE, BLOCKS
from tests.unit.client.simulated.recipes.scenario import Scenario, require

NEAR = 10.0
"""Seconds around a take in which a fault of the connection may lose the item of a `get`."""


@dataclass
class Item:
    priority: int
    since: int
    """The revision at which its put was called."""
    is_put: bool | None = None
    """What its producer was told; None if the outcome is unknown."""
    workers: list = field(default_factory=list)
    """The actors that it was delivered to."""
    is_done: bool = False


class WorkFailed(Exception):
    pass


class Queueing(Scenario):
    """One worker of each program puts items, each with a value of its own."""

    method = "queue"
    frees_room = True

    def __init__(self, run):
        super().__init__(run)
        self.prefix, self.claims = self.base + b"q/", self.base + b"__claims/q/"
        self.by_priority = self.method == "priority_queue"
        self.items = {}

    def queue(self, actor):
        return self.kept(actor, partial(self.make, actor, "q"))

    def roles(self):
        return [self._produce, *super().roles()]

    async def prepare(self, actor):
        for _ in range(self.rng.choice([0, 3, 12])):
            await self._put(actor, actor.do)

    async def _produce(self, actor):
        for _ in range(self.rng.randint(1, 3)):
            await self._put(actor, actor.call)

    async def _put(self, actor, call):
        value = b"item %d" % len(self.items)
        item = Item(self.rng.randrange(3) * self.by_priority, self.history.revision)
        self.items[value] = item
        try:
            await call(partial(self.queue(actor).put, value, *[item.priority] * self.by_priority))
        except errors.EtcdError as error:
            item.is_put = None if error.maybe_applied else False
            raise
        item.is_put = True

    async def finish(self, actor, role):
        while role == self.round and self.waiting():
            with suppress(TimeoutError, WorkFailed):
                await self.take(actor, 2.0)

    async def round(self, actor):
        await self.take(actor, self.timeout())

    def waiting(self):
        return self.history.now(self.prefix)

    def puts_of(self, value):
        """The keys that an item has had in the queue."""
        return [kv for kv in self.history.puts[value] if kv.key.startswith(self.prefix)]

    def delivered(self, actor, value):
        actor.note(f"gets {value}")
        require(value in self.items, f"{actor.name} gets {value}, which nobody has put")
        item = self.items[value]
        item.workers.append(actor)
        return item

    def check_order(self, actor, kv, since, taken):
        """No item that belongs before `kv` was free from the call at `since` until its take."""
        if self.run.world.store.identifies:
            since = taken - 1  # the server picks
        passed = None
        for revision in range(min(since, taken - 1), taken):
            hidden = {
                each.key[len(self.claims) :] for each in self.history.at(revision, self.claims)
            }
            free = {
                (each.value, each.mod_revision)
                for each in self.history.at(revision, self.prefix)
                if each.key[len(self.prefix) :] not in hidden and self._is_before(each, kv)
            }
            passed = free if passed is None else passed & free
        require(not passed, f"{actor.name} gets {kv.value} before {sorted(passed)}")

    def _is_before(self, one, other):
        first, second = self.items[one.value].priority, self.items[other.value].priority
        if first != second:
            return first < second
        if self.by_priority and len(self.puts_of(one.value) + self.puts_of(other.value)) > 2:
            # An item that `get` gives back keeps its place, if a put has not taken that.
            return one.mod_revision <= self.items[other.value].since
        return one.mod_revision < other.mod_revision

    async def conclude(self):
        for value, item in self.items.items():
            keys = self.puts_of(value)
            require(item.is_put in (None, bool(keys)), f"the put of {value} has told an untruth")
            if keys:
                self.check_fate(value, item, keys)

    def keeps(self, kv):
        return kv.key.startswith(self.base + b"__q/")  # a priority queue numbers its items there


class Getting(Queueing):
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self._calls = []
        """Of `get`, without an item: the actor, and the times of the call and of its end."""

    async def take(self, actor, timeout):  # noqa: ASYNC109
        since, began = self.history.revision, self.run.now
        try:
            limit = None if timeout else 5
            value = await actor.call(partial(self.queue(actor).get, timeout), limit=limit)
        except (GaveUp, TimeoutError, errors.EtcdError):
            self._calls.append((actor, began, self.run.now))
            raise
        item, kv = self.delivered(actor, value), self.puts_of(value)[-1]
        require(len(item.workers) == 1, f"{value} is delivered twice")
        require(taken := self.history.end_of(kv), f"{value} is delivered and stays")
        self.check_order(actor, kv, since, taken)

    def check_fate(self, value, item, keys):
        if not item.workers:
            time = self.history.time_of(self.history.end_of(keys[-1]))
            is_named = any(
                began <= time <= ended + NEAR and self.run.troubled(actor, began, time + NEAR)
                for actor, began, ended in self._calls
            )
            require(is_named, f"{value} is lost at {time:.4f} s, with a sound connection")


class Claiming(Queueing):
    ways = BLOCKS

    def __init__(self, run):
        super().__init__(run)
        self._attempts = self.rng.choice([None, 2, 3])
        self._delay = self.rng.choice([0, 0, 2])
        self._claims = set()
        """The revisions that made the claims which workers were told of."""
        self._taken_away = set()
        self._not_before = {}

    def _claim(self, actor, timeout):
        options = {"ttl": self.ttl, "attempts": self._attempts, "retry_delay": self._delay}
        return self.queue(actor).claim(timeout=timeout, **options)

    async def round(self, actor):
        try:
            await super().round(actor)
        except WorkFailed:
            actor.note("fails at its item")

    async def take(self, actor, timeout):  # noqa: ASYNC109
        make = partial(self._claim, actor, timeout)
        claim = self.kept(actor, make, self.run.is_stormy) if self.plan.shared else make()
        since, taken = self.history.revision, []

        async def work(value):
            item, kv = self.delivered(actor, value), self.puts_of(value)[-1]
            mine = self._check_claim(actor, kv, since)
            taken.extend((kv, mine))
            await actor.sleep(self.rng.uniform(0, self.rng.choice([0.05, 0.5, 0.5, 4])))
            self._is_lost(actor, mine)
            if self.rng.random() < 0.3:
                raise WorkFailed
            item.is_done = True

        await actor.within(claim, work, limit=10 if self.run.is_stormy else None)
        require(not self.history.has(taken[0]), f"{taken[0].value} is finished and stays")

    def _check_claim(self, actor, kv, since):
        """The key that hides the item from others."""
        key, item = self.claims + kv.key.removeprefix(self.prefix), self.items[kv.value]
        made = [
            each.kv
            for each in self.history
            if each.kv.key == key and each.kv.lease and each.kv.mod_revision > since
            if each.kv.mod_revision not in self._claims
        ]
        require(made, f"{actor.name} works on {kv.value} without a claim of its own")
        mine = made[-1]
        self._claims.add(mine.mod_revision)
        self.check_order(actor, kv, since, mine.mod_revision)
        is_allowed = not self._attempts or len(item.workers) <= self._attempts
        require(is_allowed, f"{kv.value} is delivered {len(item.workers)} times")
        return mine

    def _is_lost(self, actor, mine):
        if self.history.has(mine):
            return False
        has_cause = self.plan.has_outages or mine.mod_revision in self._taken_away
        require(has_cause, f"another has ended the claim of {actor.name}")
        return True

    async def meddle(self, operator):
        """Leave a claim without a lease, as `make-mirror` and `import` do."""
        if waiting := self.waiting():
            name = self.rng.choice(waiting).key.removeprefix(self.prefix)
            key, item = self.claims.removeprefix(self.base) + name, b"q/" + name
            is_free = version(key) == 0, version(item) > 0
            await operator.txn().when(*is_free).then(put(key, "")).commit()

    def _aside(self):
        return self.history.now(self.base + b"__failed/q/")

    def check_fate(self, value, item, keys):
        require(len(keys) == 1, f"{value} was put {len(keys)} times")
        aside = [kv for kv in self._aside() if kv.value == value]
        require(item.is_done or aside, f"{value} is gone, but neither finished nor set aside")
        require(len(aside) <= 1, f"{value} is set aside {len(aside)} times")
        if aside:
            key = self.claims + keys[0].key.removeprefix(self.prefix)
            claims = sum(each.kv.key == key and not each.deleted for each in self.history)
            require(claims >= (self._attempts or 1e9), f"{value} is set aside too early")

    def keeps(self, kv):
        return super().keeps(kv) or kv in self._aside()


class GettingByPriority(Getting):
    method = "priority_queue"


class ClaimingByPriority(Claiming):
    method = "priority_queue"
