"""Queues: every item is finished, waiting or set aside, and items come in their order."""

import math
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import attrgetter

from pykvd.client import errors, mod_revision, put
from pykvd.common.levels import Level
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.member import ETCD
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, require
from tests.unit.client.simulated.storm import LATEST

NEAR = 10.0
"""Seconds around a take in which a fault of the connection may lose the item of a `get`."""


@dataclass
class Item:
    priority: int
    since: int
    """The revision at which its put began."""
    not_before: float = 0.0
    """The time until which it is delayed."""
    is_put: bool | None = None
    """What its producer was told; None if the outcome is unknown."""
    workers: list = field(default_factory=list)
    """The actors that it was delivered to."""
    tries: int = 0
    """Its deliveries under `attempts` that were not given back."""
    is_done: bool = False
    key: bytes = b""
    """What its producer was told."""
    may_be_removed: bool = False
    is_cancelled: bool = False
    """Whether `cancel` has found it waiting."""


@dataclass
class Clear:
    since: int
    """The revision at which the call began."""
    until: float = math.inf
    """The time after which it has no effect."""


class Queueing(Scenario):
    """One worker of each program puts items, each with a value of its own."""

    method = "queue"
    frees_room = True
    hidden_by = b"__claims/"
    old_producers = 0.4
    """The share of priority queues whose producers reuse keys."""

    def __init__(self, run):
        super().__init__(run)
        self.prefix, self.hiding = self.base + b"q/", self.base + self.hidden_by + b"q/"
        self.by_priority = self.method == "priority_queue"
        self._reuses_keys = (
            self.by_priority and self.base and self.rng.random() < self.old_producers
        )
        self._is_supervised = bool(self.base) and self.rng.random() < 0.4
        self.has_losses |= self._is_supervised
        self.clears = []
        self.items = {}
        self.has_copies = False
        """Whether there were claims without a lease."""

    def queue(self, actor):
        return self.kept(actor, partial(self.make, actor, "q"))

    def roles(self):
        return [self._produce, *super().roles(), *[self._supervise] * self._is_supervised]

    async def prepare(self, actor):
        for _ in range(self.rng.choice([0, 3, 12])):
            await self._put(actor, actor.do)

    async def _produce(self, actor):
        if "long outage" in self.plan.faults:  # so that it meets workers who wait
            await actor.sleep(self.rng.uniform(0, 15))
        for _ in range(self.rng.randint(1, 3)):
            await self._put(actor, actor.call)

    async def _put(self, actor, call):
        how = self.rng.choice(["put"] * 4 + ["put_many", "put_operation"])
        priority = self.rng.randrange(3) * self.by_priority
        delay = self.rng.choice([0] * 7 + [3]) if self.base else 0
        items = {}
        for _ in range(self.rng.randint(2, 4) if how == "put_many" else 1):
            value = b"item %d" % len(self.items)
            items[value] = Item(priority, self.history.revision, self.run.now + delay)
            self.items[value] = items[value]
        add = getattr(self.queue(actor), how)
        given = list(items) if how == "put_many" else value
        add = partial(add, given, *[priority] * self.by_priority, delay=delay)
        try:
            if self._reuses_keys and how == "put" and not delay and self.run.is_stormy:
                items[value].is_put = await self._put_as_before(actor, value, priority)
                return
            if how == "put_operation":
                await call(actor.client.txn().then(operation := add(), put("order", value)).commit)
                keys = [operation.key]
            else:
                keys = await call(add) if how == "put_many" else [await call(add)]
        except errors.EtcdError as error:
            for item in items.values():
                item.is_put = None if error.maybe_applied else False
            raise
        for (value, item), key in zip(items.items(), keys, strict=True):
            item.is_put, item.key = True, key
            require(self.puts_of(value)[0].key == self.base + key, f"{value} has not the key {key}")

    async def _supervise(self, actor):
        await actor.sleep(self.rng.uniform(0, 3))
        await self.rng.choice([self._count, self._cancel] * 4 + [self._clear])(actor)

    async def _count(self, actor):
        since = self.history.revision
        waiting, claimed, delayed, failed = await actor.call(self.queue(actor).counts)
        true = map(self._counts_at, range(since, self.history.revision + 1))
        require((waiting, claimed + delayed, failed) in true, "the counts are no revision's")

    def _counts_at(self, revision):
        claims = self.base + b"__claims/q/"
        taken = {kv.key[len(claims) :] for kv in self.history.at(revision, claims) if kv.lease}
        names = {kv.key[len(self.prefix) :] for kv in self.history.at(revision, self.prefix)}
        failed = self.history.at(revision, self.base + b"__failed/q/")
        return len(names - taken), len(names & taken), len(failed)

    async def _cancel(self, actor):
        if known := [value for value, item in self.items.items() if item.key][-5:]:
            item, keys = self.items[value := self.rng.choice(known)], self.puts_of(value)
            item.may_be_removed = True
            was_waiting = await actor.call(partial(self.queue(actor).cancel, item.key))
            stay = [kv.key for kv in keys if self.history.has(kv)]
            require(not stay, f"{value} is cancelled, and {stay} stays")
            if was_waiting:
                item.is_cancelled = True
                require(not self.is_taken(value), f"{value} is taken, and was said to be waiting")

    async def _clear(self, actor):
        items = self.waiting()
        self.clears.append(clear := Clear(self.history.revision))
        try:
            await actor.call(self.queue(actor).clear)
        finally:
            clear.until = self.run.now + NEAR + LATEST  # its last attempt may arrive late
        if not self.run.troubled(actor):
            clear.until = self.run.now
        require(not any(map(self.history.has, items)), "the queue is cleared, and items stay")

    async def _put_as_before(self, actor, value, priority):
        """As etcd's recipe, and ours up to 0.7.0: the keys of a priority are used again."""
        lane, options = b"q/%05d" % priority, {"prefix": True, "descending": True, "limit": 1}
        found = await actor.do(partial(actor.client.range, lane, **options))
        number = int(found[0].key.rpartition(b"/")[2]) + 1 if found.kvs else 0
        txn = actor.client.txn().when(mod_revision(b"__" + lane) < found.revision + 1)
        txn.then(put(b"__" + lane, ""), put(b"%b/%016d" % (lane, number), value))
        return (await actor.do(txn.commit)).succeeded

    async def finish(self, actor, role):
        while role == self.round and self.waiting():
            with suppress(TimeoutError):
                await self.take(actor, 2.0)

    async def again(self, actor, role):
        with suppress(errors.NoSpace) if self.run.storm.was_full else nullcontext():
            await self._put(actor, actor.do)
        await self.finish(actor, self.round)

    async def rush(self, actor):
        """`conclude` takes what is left."""
        await self._put(actor, actor.do)
        with suppress(TimeoutError):
            await self.take(actor, 10.0)

    async def round(self, actor):
        await self.take(actor, self.timeout())

    def waits(self):
        """Whether the next take is `blocking`."""
        return self.rng.random() < 0.85

    def hides(self, kv):
        """Whether a key below `hiding` rightly keeps its item from workers."""
        # Below level 5 the server counts it, and its item comes when no other is free.
        return bool(kv.lease) or self.plan.level < Level.V0_7

    def waiting(self):
        return self.history.now(self.prefix)

    def backlog(self):
        return len(self.waiting())

    def puts_of(self, value):
        """The keys that an item has had in the queue."""
        puts = [kv for kv in self.history.puts[value] if kv.key.startswith(self.prefix)]
        return [next(same) for _, same in groupby(puts, attrgetter("create_revision"))]

    def editable(self):
        return [kv for kv in super().editable() if not self.keeps(kv)]

    def is_edited(self, kv):
        """Whether an item may be cancelled, or the operator has changed one of its keys."""
        return self.may_be_removed(kv) or self.is_meddled_with(kv)

    def is_meddled_with(self, kv):
        return any(key.endswith(kv.key[len(self.prefix) - 1 :]) for key in self.edited)

    def may_be_removed(self, kv):
        return self.items[kv.value].may_be_removed or self.may_be_cleared(kv.value)

    def may_be_cleared(self, value):
        """Whether a revision during a `clear` has removed the item, and left no other."""
        return any(
            value in self._values_at(revision - 1) and not self._values_at(revision)
            for clear in self.clears
            for revision in range(clear.since + 1, self.history.revision_at(clear.until) + 1)
        )

    def _values_at(self, revision):
        prefixes = self.prefix, self.base + b"__failed/q/"
        return {kv.value for each in prefixes for kv in self.history.at(revision, each)}

    def check_empty(self, actor, error):
        """QueueEmpty needs a recent answer."""
        if isinstance(error, errors.QueueEmpty):
            now, outages = self.run.now, self.run.storm.outages
            is_down = any(went < now - 2 and now < back for went, back, _ in outages)
            require(not is_down, f"{actor.name} takes an outage for an empty queue")

    def check_awake(self, actor, began):
        """No item has stayed free for long during a wait that has just ended."""
        if self.plan.level < Level.V0_15 or self.run.storm.was_full:
            return  # a worker may lose every race, or find no room for its claim
        longest = 2.5 + 20 * self.plan.latency
        if self.run.now - began <= longest or self.run.troubled(actor):
            return
        first = self.history.revision_at(began)
        free_since = dict.fromkeys(self._free_at(first), began)
        for revision in range(first + 1, self.history.revision + 2):
            is_past = revision <= self.history.revision
            time = self.history.time_of(revision) if is_past else self.run.now
            late = [key for key, since in free_since.items() if time - since > longest]
            require(not late, f"{actor.name} sleeps while {late} is free")
            if is_past:
                free_since = {key: free_since.get(key, time) for key in self._free_at(revision)}

    def _free_at(self, revision):
        delays = self.base + b"__delays/q/"
        hiding = self.history.at(revision, self.hiding) + self.history.at(revision, delays)
        hidden = {self.prefix + kv.key[len(delays) :] for kv in hiding if kv.lease}
        return {kv.key for kv in self.history.at(revision, self.prefix)} - hidden

    def delivered(self, actor, value):
        actor.note(f"gets {value}")
        require(value in self.items, f"{actor.name} gets {value}, which nobody has put")
        item = self.items[value]
        if not self.skips("delays", excused=any(map(self.is_edited, self.puts_of(value)))):
            require(self.run.now >= item.not_before, f"{value} comes before its delay is over")
        item.workers.append(actor)
        return item

    def check_order(self, actor, kv, since, taken):
        """No item that belongs before `kv` was free from the call at `since` until its take."""
        if self.plan.level >= Level.V0_7 or (self.plan.level > ETCD and not self.has_copies):
            since = taken - 1  # the server picks
        kv, passed = self.history.at(taken - 1, kv.key)[0], None
        for revision in range(min(since, taken - 1), taken):
            hiding = filter(self.hides, self.history.at(revision, self.hiding))
            hidden = {each.key[len(self.hiding) :] for each in hiding}
            if self.plan.level >= Level.V0_15:  # an operator may have deleted a delay's claim
                delays = self.history.at(revision, self.base + b"__delays/q/")
                hidden |= {each.key[len(self.hiding) :] for each in delays if each.lease}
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
            return False  # an item that `get` gives back may be anywhere among its priority
        if one.mod_revision == other.mod_revision:  # of one `put_many`
            return int(one.value.split()[1]) < int(other.value.split()[1])
        if self.by_priority:  # of puts that overlap, either may be first
            return one.create_revision <= self.items[other.value].since
        return one.mod_revision < other.mod_revision

    async def drain(self, actor):
        await self.finish(actor, self.round)

    async def conclude(self):
        await (actor := self.run.programs[0].actor()).start(self.drain(actor))
        for value, item in self.items.items():
            keys = self.puts_of(value)
            require(item.is_put in (None, bool(keys)), f"the put of {value} has told an untruth")
            orders = {kv.mod_revision for kv in self.history.puts[value] if self._is_order(kv)}
            is_whole = not orders or keys[0].mod_revision == min(orders)
            require(is_whole, f"{value} is not stored together with its order")
            is_removed = keys and (keys[-1].key in self.edited or self.may_be_removed(keys[-1]))
            if keys and not self.skips("lost items", excused=is_removed):
                self.check_fate(value, item, keys)

    def _is_order(self, kv):
        return kv.key == self.base + b"order"

    def keeps(self, kv):
        return self._is_order(kv) or kv.key.startswith(self.base + b"__q/")  # of older producers


class Getting(Queueing):
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self._calls = []
        """Of `get`, without an item: the actor, and the times of the call and of its end."""

    async def take(self, actor, timeout):  # noqa: ASYNC109
        since, began = self.history.revision, self.run.now
        try:
            get = partial(self.queue(actor).get, timeout, blocking=self.waits())
            value = await actor.call(get, limit=None if timeout else self.limit(5) or 5)
        except (GaveUp, TimeoutError, errors.EtcdError) as error:
            self.check_empty(actor, error)
            self.check_patience(actor, error, began, timeout)
            self.check_awake(actor, began)
            self._calls.append((actor, began, self.run.now))
            raise
        self.check_awake(actor, began)
        item, kv = self.delivered(actor, value), self.puts_of(value)[-1]
        require(len(item.workers) == 1, f"{value} is delivered twice")
        require(not item.is_cancelled, f"{value} is delivered, although cancelled")
        require(taken := self.history.end_of(kv), f"{value} is delivered and stays")
        self.check_order(actor, kv, since, taken)

    def is_taken(self, value):
        return bool(self.items[value].workers)

    def check_fate(self, value, item, keys):
        if not item.workers:
            time = self.history.time_of(self.history.end_of(keys[-1]))
            is_named = any(
                began <= time <= ended + NEAR + LATEST  # its last attempt may arrive late
                and self.run.troubled(actor, began, time + NEAR)
                for actor, began, ended in self._calls
            )
            is_named |= self.run.storm.was_full and not self.works_when_full
            require(is_named, f"{value} is lost at {time:.4f} s, with a sound connection")


class GettingByPriority(Getting):
    method = "priority_queue"
