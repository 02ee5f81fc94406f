"""What has to stand in the store: the key of `register`, and the writes of `stm`."""

from contextlib import suppress
from functools import partial
from itertools import groupby

from pykvd.client import errors
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, require


class Registering(Scenario):
    """The key is there with its last value, again after any fault, and gone after `close`."""

    method = "register"
    ways = ("with", *BARE)

    def __init__(self, run):
        super().__init__(run)
        self.ttl = self.rng.choice([3, 6])  # it paces the repairs
        self._open = {}

    def _key(self, actor):
        key = self.base + actor.name.encode()
        return next((kv for kv in self.history.now(key) if kv.key == key), None)

    async def round(self, actor):
        if actor not in self._open:
            register = partial(self.make, actor, actor.name, "0", ttl=self.ttl)
            since = self.history.revision
            self._open[actor] = await actor.call(partial(register, timeout=self.timeout())), {b"0"}
            states = self.history.since(since, self.base + actor.name.encode())
            require(any(states), f"{actor.name} has registered no key")
        await actor.sleep(self.rng.uniform(0, 2))
        await (self._close if self.rng.random() < 0.3 else self._update)(actor)

    async def _update(self, actor):
        registration, values = self._open[actor]
        value = b"%d" % self.rng.getrandbits(16)
        values.add(value)
        with suppress(errors.EtcdError):  # it is still written as soon as possible
            await actor.call(partial(registration.update, value, timeout=self.timeout()))
        self._open[actor] = registration, {value}

    async def _close(self, actor):
        registration, _ = self._open.pop(actor)
        if self.plan.way == "with":
            await actor.within(registration, lambda _: actor.sleep(0))
        else:
            await actor.call(registration.close)
        stays = (key := self._key(actor)) and not self.is_operators(key)
        if not self.skips("keys that stay", excused=self.may_lag(actor)):
            require(not stays, f"the key of {actor.name} stays")

    async def again(self, actor, role):
        await role(actor)
        await self.finish(actor, role)

    async def rush(self, actor):
        await self.again(actor, self.round)

    async def finish(self, actor, role):
        if actor in self._open:
            await actor.sleep(self.ttl)
            (registration, values), key = self._open[actor], self._key(actor)
            require(key and registration.registered, f"{actor.name} is not registered again")
            require(key.value in values, f"{actor.name} is registered with an old value")
            await self._close(actor)


class Counting(Scenario):
    """Each `stm` that returns has counted once, and one that fails at most once.

    It writes the count to two keys. Its reads may overlap, and still keep the level of isolation.
    """

    method = "stm"
    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self._results, self._doubtful = [], 0
        self._key = self.base + b"n"

    async def meddle(self, operator):
        """The count has to stay, so its key is only rewritten."""
        await self.rewrite(operator)

    def roles(self):
        """There is always a second writer."""
        return [self.round] * max(self.plan.workers, 3 - len(self.plan.clients))

    async def round(self, actor):
        level = self.rng.choice(["serializable_snapshot", "serializable", "repeatable_reads"])
        keys = self.rng.choice([["n"], ["n", "copy", "n"]])

        async def read(stm, key):
            await actor.sleep(self.rng.uniform(0, self.plan.latency))
            return int(await actor.do(partial(stm.get, key)) or 0)

        async def count(stm):
            reads = [partial(read, stm, key) for key in keys]
            seen = await actor.gather(*reads) if reads[1:] else [await reads[0]()]
            require(seen[0] == seen[-1], f"a key has changed within a run: {seen}")
            is_snapshot = len(set(seen)) == 1
            require(is_snapshot or level == "repeatable_reads", f"a run has no snapshot: {seen}")
            for key in ("n", "copy"):
                stm.put(key, str(seen[0] + 1))
            return seen[0] + 1

        options = {"isolation": level, "timeout": self.timeout()}
        count_once = partial(self.make, actor, actor.function(count), **options)
        try:
            self._results.append(await actor.call(count_once))
        except (GaveUp, errors.EtcdError) as error:
            self._doubtful += getattr(error, "maybe_applied", True)
            raise

    async def conclude(self):
        counted = [int(change.kv.value) for change in self.history if change.kv.key == self._key]
        if self.edited:
            counted = [number for number, _ in groupby(counted)]
        require(counted == list(range(1, len(counted) + 1)), f"updates are lost: {counted}")
        require(len(set(self._results)) == len(self._results), "two have got the same result")
        unknown = len(counted) - len(self._results)
        require(0 <= unknown <= self._doubtful, f"{unknown} more have counted than were told so")

    def keeps(self, kv):
        return kv.key in {self._key, self.base + b"copy"}
