"""Watches, mirrors and settings: every change, in order and once, and no end without a cause."""

import json
from dataclasses import dataclass
from functools import partial

from pykvd.client import delete, errors, put
from tests.unit.client.simulated.member import PROGRESS
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, require

RECONNECT = 6.0
"""Seconds that a client may take to find a server that is back."""


class Following(Scenario):
    """One worker of each program writes, in some runs hardly ever below the followed `f/`."""

    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self.prefix = self.base + b"f/"
        self._share = self.rng.choice([0.0, 0.1, 0.7])
        self.open = {}

    def roles(self):
        return [self._write, *super().roles()]

    async def _write(self, actor):
        folder = "f" if self.rng.random() < self._share else "other"
        keys = [f"{folder}/{name}" for name in self.rng.sample("abcd", self.rng.randint(1, 3))]
        value = str(self.rng.getrandbits(16))
        changes = [delete(key) if self.rng.random() < 0.3 else put(key, value) for key in keys]
        await actor.do(actor.client.txn().then(*changes).commit)

    async def finish(self, actor, role):
        if role == self.round:
            await self.catch_up(actor)
            self.open.pop(actor).close()

    def keeps(self, kv):
        return True


class Mirroring(Following):
    method = "mirror"

    async def _mirror(self, actor):
        if actor not in self.open:
            self.open[actor] = await actor.call(
                partial(self.make, actor, "f/", timeout=self.timeout())
            )
        return self.open[actor]

    def _check(self, actor, mirror):
        true = self.history.at(mirror.revision, self.prefix)
        expected = {kv.key.removeprefix(self.prefix).decode(): kv.value for kv in true}
        require(mirror.snapshot() == expected, f"the mirror of {actor.name} is no revision's")

    async def round(self, actor):
        mirror = await self._mirror(actor)
        self._check(actor, mirror)
        revision = self.history.revision
        wanted = self.rng.choice([None, revision])
        await actor.call(partial(mirror.wait, wanted, timeout=self.timeout()))
        require(mirror.revision >= revision, f"{actor.name} has waited for {revision} in vain")
        self._check(actor, mirror)

    async def catch_up(self, actor):
        await self.round(actor)
        require(not self.open[actor].stale, f"the mirror of {actor.name} stays stale")


@dataclass(frozen=True)
class Pair:
    """Settings whose fields are valid only together."""

    a: int = 0
    b: int = 0

    def __post_init__(self):
        if self.a != self.b:
            raise ValueError("they differ")


class Configuring(Following):
    """The value is always one that was stored whole and valid, and in the end the newest.

    While the keys are invalid, all processes agree on the last valid values, which a key keeps.
    """

    method = "settings"

    def __init__(self, run):
        super().__init__(run)
        self._valid = {0}
        self._has_checked_agreement = False

    def has_cause(self, warning):
        return "the last valid settings stay in use" in str(warning)

    def editable(self):
        return []

    async def _write(self, actor):
        number = self.rng.getrandbits(16)
        other = self.rng.choice([number, number + 1, "text"]) if self.run.is_stormy else number
        if other == number:
            self._valid.add(number)
        await actor.do(
            actor.client.txn().then(put("f/a", str(number)), put("f/b", str(other))).commit
        )

    async def rush(self, actor):
        """Updates take turns, so those of a whole burst would pass their timeout on a slow link."""
        await self.round(actor, update_share=0.02)
        if actor in self.open:
            self.open.pop(actor).close()

    async def round(self, actor, update_share=0.3):
        began = self.history.revision
        try:
            if actor not in self.open:
                make = partial(self.make, actor, "f/", Pair, timeout=self.timeout())
                self.open[actor] = await actor.call(make)
        except errors.InvalidSettings:
            require(self.run.compactions, f"{actor.name} finds no valid revision in the history")
            states = self.history.since(began, self.prefix + b".last-valid-")
            require(not all(states), f"{actor.name} does not use the key with the valid values")
            return
        settings = self.open[actor]
        require(settings.value.a in self._valid, f"{actor.name} has {settings.value}")
        if self.rng.random() < update_share:
            self._valid.add(number := self.rng.getrandbits(16))
            await actor.call(partial(settings.update, a=number, b=number))

    def _valid_number(self, revision):
        """The number of both fields at a revision; None if they are invalid."""
        stored = {kv.key: kv.value for kv in self.history.at(revision, self.prefix)}
        a, b = (stored.get(self.prefix + name, b"0") for name in (b"a", b"b"))
        return int(a) if a == b else None

    def _check_agreement(self):
        numbers = [self._valid_number(each) for each in range(1, self.history.revision + 1)]
        last_valid = [each for each in numbers if each is not None][-1]
        used = {settings.value.a for settings in self.open.values()}
        kept = [json.loads(kv.value) for kv in self.history.now(self.prefix + b".last-valid-")]
        if not used or self.run.storm.was_full:  # then nobody may have written or deleted the key
            return
        if numbers[-1] is not None:
            require(not kept, "valid settings have not removed the key with the last valid values")
        else:
            require(kept, "no process has kept the last valid values")
            used.add(int(kept[0]["values"].get("a", 0)))
        require(len(used) == 1, f"the processes and the key disagree: {used}")
        is_known = numbers[-1] is not None or not self.run.compactions
        require(used == {last_valid} or not is_known, f"{used} is not the last valid {last_valid}")

    async def finish(self, actor, role):
        if not self._has_checked_agreement:
            await actor.sleep(RECONNECT + 20 * self.plan.latency)
        if not self._has_checked_agreement:
            self._has_checked_agreement = True
            self._check_agreement()
        await super().finish(actor, role)

    async def catch_up(self, actor):
        while actor not in self.open:
            await self._write(actor)
            await self.round(actor)
        settings = self.open[actor]
        self._valid.add(number := self.rng.getrandbits(16))
        revision = self.history.revision
        await actor.call(partial(settings.update, a=number, b=number))
        since = range(revision, self.history.revision + 1)
        recent = {kv.value for each in since for kv in self.history.at(each, self.prefix + b"a")}
        require(b"%d" % settings.value.a in recent, f"the settings of {actor.name} stay old")


class Watching(Following):
    method = "watch"
    pause = 0.05

    def __init__(self, run):
        super().__init__(run)
        self._asked = {}
        """When each actor's last wait for its watch ended."""
        self._began, self._next = {}, {}
        """By actor: when its watch began, and from which change of the history events are due."""

    async def _write(self, actor):
        await actor.sleep(self.rng.uniform(0, 1))
        await super()._write(actor)

    async def _watch(self, actor):
        if actor not in self.open:
            start, self._next[actor] = self.history.revision + 1, len(self.history.changes)
            watch = partial(self.make, actor, "f/", prefix=True, start_revision=start)
            self.open[actor] = await actor.call(partial(watch, timeout=self.timeout()))
            self._began[actor] = self._asked[actor] = self.run.now
        return self.open[actor]

    def _due(self, actor):
        later = enumerate(self.history.changes[self._next[actor] :], self._next[actor])
        return next(((at, each) for at, each in later if each.kv.key.startswith(self.prefix)), None)

    async def round(self, actor, seconds=None):
        try:
            watch = await self._watch(actor)
            event = await actor.call(partial(watch.get, seconds or self.timeout() or 1))
        except errors.Compacted:
            if watch := self.open.pop(actor, None):
                watch.close()
                self._check_compacted(actor)
            return
        finally:
            self._asked[actor] = self.run.now
        due = self._due(actor)
        require(due, f"{actor.name} gets {event}, which has not happened or comes twice")
        self._next[actor], (_, kv, deleted) = due[0] + 1, due[1]
        true = kv.key.removeprefix(self.base), kv.value, kv.mod_revision, deleted
        got = event.key, event.value, event.revision, event.deleted
        require(got == true, f"{actor.name} gets {got} instead of {true}")

    def _check_compacted(self, actor):
        """The watch must have missed an event, or have had no way to know that it has not."""
        compacted = max(revision for _, revision in self.run.compactions)
        due = self._due(actor)
        if not (due and due[1].kv.mod_revision <= compacted):
            known = self.history.revision_at(self._last_progress(actor))
            require(compacted > known, f"{actor.name} has missed nothing, and gets Compacted")

    def _last_progress(self, actor):
        """A time up to which the server has certainly reported its progress to the watch."""
        began, number, slack = self._began[actor], actor.program.number, 1 + 4 * self.plan.latency
        # It may have ended long before its actor asks again.
        until, outages = min(self.run.now, self._asked[actor] + RECONNECT), self.run.storm.outages
        troubles = [time for time, whose in self.run.world.network.troubles if whose == number]
        stops = {went for went, _, in_order in outages if in_order} - set(troubles)
        troubles += [time for outage in outages for time in outage[:2]]
        told, quiet_since = 0.0, began + slack
        for time in sorted(time for time in (*troubles, until) if began <= time <= until):
            quiet = time - quiet_since
            if quiet > 0 and time in stops:
                told = time - 1e-3
            elif quiet > 2.2 * PROGRESS + slack:
                told = time - 2.2 * PROGRESS - slack
            quiet_since = time + RECONNECT
        return told

    async def catch_up(self, actor):
        await self._watch(actor)
        while self._due(actor):
            await self.round(actor, 10)
            await self._watch(actor)
