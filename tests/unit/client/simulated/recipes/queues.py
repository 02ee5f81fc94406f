"""Queues: every job is finished, waiting or a dead letter, and jobs come in their order."""

import math
from collections import Counter
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from operator import attrgetter

from pykvd.client import errors, put
from pykvd.common.levels import Level
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, require
from tests.unit.client.simulated.storm import LATEST

NEAR = 10.0
"""Seconds around a take in which a fault of the connection may lose the job of a `get`."""
ID_BYTES = 40
MARKERS = b"ready/", b"due/", b"run/"


def id_of(kv):
    return kv.key[-ID_BYTES:]


def require_one_marker_each(history, folder, *, is_excused=lambda _: False):
    """At each revision, each job of the queue in `folder` has one marker, and each marker a job.

    Only a running marker that says "cancelled" may lack its job.
    """
    jobs, markers, cancelled = Counter(), Counter(), set()
    for revision, changes in groupby(history, lambda change: change.kv.mod_revision):
        ids = set()
        for _, kv, deleted in changes:
            place = kv.key.removeprefix(folder)
            if kv.key.startswith(folder) and place.startswith((b"job/", *MARKERS)):
                counter = jobs if place.startswith(b"job/") else markers
                counter[id_of(kv)] += -1 if deleted else kv.version == 1
                ids.add(id_of(kv))
                if place.startswith(b"run/"):
                    (cancelled.add if b"cancelled" in kv.value else cancelled.discard)(id_of(kv))
        for each in ids:
            is_right = markers[each] == max(jobs[each], each in cancelled) or is_excused(each)
            require(is_right, f"{each} has {markers[each]} markers at revision {revision}")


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
    finished_by: list = field(default_factory=list)
    """The claims whose block has succeeded."""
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
    """One worker of each program puts jobs, each with a value of its own."""

    method = "queue"
    frees_room = True

    def __init__(self, run):
        super().__init__(run)
        self.folder = self.base + b"q#/"
        self.by_priority = self.method == "priority_queue"
        self._is_supervised = self.rng.random() < 0.4
        self.has_losses |= self._is_supervised
        self.clears = []
        self.items = {}

    def queue(self, actor):
        return self.kept(actor, partial(self.make, actor, "q"))

    def roles(self):
        return [self._produce, *super().roles(), *[self._supervise] * self._is_supervised]

    def at(self, revision, *places):
        return [kv for each in places for kv in self.history.at(revision, self.folder + each)]

    async def prepare(self, actor):
        for _ in range(self.rng.choice([0, 3, 12])):
            await self._put(actor, actor.do)

    async def _produce(self, actor):
        if "long outage" in self.plan.faults:  # so that it meets workers who wait
            await actor.sleep(self.rng.uniform(0, 15))
        for _ in range(self.rng.randint(1, 3)):
            await self._put(actor, actor.call)

    def not_before(self, delay):
        """A client knows the member's clock only up to the time that a response takes."""
        return self.run.now + delay - 2 * self.plan.latency - LATEST * self.plan.has_outages

    async def _put(self, actor, call):
        how = self.rng.choice(["put"] * 4 + ["put_many", "put_operation"])
        priority = self.rng.randrange(3) * self.by_priority
        delay = self.rng.choice([0] * 7 + [3])
        items = {}
        for _ in range(self.rng.randint(2, 4) if how == "put_many" else 1):
            value = b"item %d" % len(self.items)
            items[value] = Item(priority, self.history.revision, self.not_before(delay))
            self.items[value] = items[value]
        add = getattr(self.queue(actor), how)
        given = list(items) if how == "put_many" else value
        add = partial(add, given, *[priority] * self.by_priority, delay=delay)
        try:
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
        is_true = (waiting + delayed, claimed, failed) in true
        require(is_true or self.edited, "the counts are no revision's")

    def _counts_at(self, revision):
        claimed = sum(bool(self.worker_of(kv, revision)) for kv in self.at(revision, b"run/"))
        jobs, failed = (len(self.at(revision, each)) for each in (b"job/", b"failed/"))
        return jobs - claimed, claimed, failed

    def worker_key(self, marker):
        return self.folder + b"worker/" + marker.key.split(b"/")[-3]

    def worker_of(self, marker, revision):
        """The key of the worker that has a run marker, if it has its lease."""
        found = self.history.at(revision, self.worker_key(marker))
        return next((kv for kv in found if kv.lease), None)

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
        jobs = self.at(self.history.revision, b"job/")
        self.clears.append(clear := Clear(self.history.revision))
        try:
            await actor.call(self.queue(actor).clear)
        finally:
            clear.until = self.run.now + NEAR + LATEST  # its last attempt may arrive late
        if not self.run.troubled(actor):
            clear.until = self.run.now
        require(not any(map(self.history.has, jobs)), "the queue is cleared, and jobs stay")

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

    def waiting(self):
        """The keys that workers have yet to remove."""
        return self.at(self.history.revision, b"job/", *MARKERS)

    def backlog(self):
        return len(self.at(self.history.revision, b"job/"))

    def puts_of(self, value):
        """A job's key, once for each time that it was created."""
        puts = [kv for kv in self.history.puts[value] if kv.key.startswith(self.folder + b"job/")]
        return [next(same) for _, same in groupby(puts, attrgetter("create_revision"))]

    def editable(self):
        return [kv for kv in super().editable() if not self.keeps(kv)]

    def is_edited(self, kv):
        """Whether a job may be cancelled, or the operator has changed one of its keys."""
        return self.may_be_removed(kv) or self.is_meddled_with(id_of(kv))

    def is_meddled_with(self, job_id):
        return any(key.endswith(job_id) for key in self.edited)

    def may_be_removed(self, kv):
        return self.items[kv.value].may_be_removed or self.may_be_cleared(kv.value)

    def may_be_cleared(self, value):
        """Whether a revision during a `clear` has removed the job, and left no other."""
        return any(
            value in self._values_at(revision - 1) and not self._values_at(revision)
            for clear in self.clears
            for revision in range(clear.since + 1, self.history.revision_at(clear.until) + 1)
        )

    def _values_at(self, revision):
        return {kv.value.rpartition(b"\n")[2] for kv in self.at(revision, b"job/", b"failed/")}

    def check_empty(self, actor, error):
        """QueueEmpty needs a recent answer."""
        if isinstance(error, errors.QueueEmpty):
            now, outages = self.run.now, self.run.storm.outages
            is_down = any(went < now - 2 and now < back for went, back, _ in outages)
            require(not is_down, f"{actor.name} takes an outage for an empty queue")

    def check_awake(self, actor, began):
        """No job has stayed free for long during a wait that has just ended."""
        if self.plan.level < Level.V0_16 or self.run.storm.was_full:
            return  # a worker may lose every race, or find no room for its key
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
        gone = [kv for kv in self.at(revision, b"run/") if not self.worker_of(kv, revision)]
        return {kv.key for kv in self.at(revision, b"ready/") + gone}

    def delivered(self, actor, value):
        actor.note(f"gets {value}")
        require(value in self.items, f"{actor.name} gets {value}, which nobody has put")
        item = self.items[value]
        if not self.skips("delays", excused=any(map(self.is_edited, self.puts_of(value)))):
            require(self.run.now >= item.not_before, f"{value} comes before its delay is over")
        item.workers.append(actor)
        return item

    def check_order(self, actor, kv, taken):
        """No job that belongs before `kv` was ready just before the revision that took it."""
        ready = {id_of(each) for each in self.at(taken - 1, b"ready/")}
        others = [each for each in self.at(taken - 1, b"job/") if id_of(each) in ready]
        passed = [each.value for each in others if self._is_before(each.value, kv.value)]
        require(not passed, f"{actor.name} gets {kv.value} before {passed}")

    def _is_before(self, one, other):
        first, second = self.items[one], self.items[other]
        if first.priority != second.priority:
            return first.priority < second.priority
        created = [self.puts_of(each)[0].create_revision for each in (one, other)]
        if created[0] == created[1]:  # of one `put_many`
            return int(one.split()[1]) < int(other.split()[1])
        return created[0] <= second.since  # of puts that overlap, either may be first

    async def drain(self, actor):
        await self.finish(actor, self.round)

    async def conclude(self):
        await (actor := self.run.programs[0].actor()).start(self.drain(actor))
        require_one_marker_each(self.history, self.folder, is_excused=self.is_meddled_with)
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
        # Nothing leads to the time of a delay whose job and marker an operator has deleted.
        is_time = kv.key.startswith(self.folder + b"delay/") and self.is_meddled_with(id_of(kv))
        return self._is_order(kv) or is_time


class Getting(Queueing):
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self._calls = []
        """Of `get`, without a job: the actor, and the times of the call and of its end."""

    async def take(self, actor, timeout):  # noqa: ASYNC109
        began = self.run.now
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
        self.check_order(actor, kv, taken)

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
