"""Model of conditional writes, batches, undo and revert: each result matches what was written."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count, pairwise

from pykvd.client import errors
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.scenario import Scenario, require

TTL = 3


class Writing(Scenario):
    """Each write has a value of its own, so the history says how often it was applied."""

    ways = BARE

    def __init__(self, run):
        super().__init__(run)
        self._numbers = count()
        self._expected = {}
        """By value, the numbers of puts that agree with what its writer was told."""

    def editable(self):
        """These calls have no keys of their own, and the workers overwrite each other's anyway."""
        return []

    def new_value(self):
        value = b"%d" % next(self._numbers)
        self._expected[value] = {0, 1}
        return value

    def told(self, values, *, written):
        self._expected |= {value: {int(written)} for value in values}

    def times_put(self, value):
        return len(self.history.puts[value])

    async def conclude(self):
        for value, times in self._expected.items():
            require(self.times_put(value) in times, f"{value} is not written {times} times")
        await asyncio.sleep(2 * TTL + 2)  # against etcd, a lease outlives its key

    def keeps(self, kv):
        return not kv.lease


class Swapping(Writing):
    """A swap replaces only what it expects, and `touch` keeps the value."""

    method = "compare_and_swap"

    async def round(self, actor):
        client, value, timeout = actor.client, self.new_value(), self.timeout()
        read = await actor.do(partial(client.get, "k"))
        if read and self.rng.random() < 0.3:
            await actor.call(partial(client.touch, "k", TTL, timeout=timeout))
            left = await actor.call(partial(client.ttl, "k"))
            require(left is None or left >= 0, f"{actor.name} is told a ttl of {left}")
            return
        swap = partial(client.put_if_absent, "k", value, ttl=self.rng.choice([None, TTL]))
        if read:
            swap = partial(self.make, actor, "k", self.rng.choice([read, read.value]), value)
        try:
            written = await actor.call(partial(swap, timeout=timeout))
        except errors.EtcdError as error:
            if not error.maybe_applied:
                self.told([value], written=False)
            raise
        self.told([value], written=written)
        if written:
            before = self.history.at(self.history.puts[value][0].mod_revision - 1, self.base + b"k")
            replaced = [kv.value for kv in before]
            require(replaced == ([read.value] if read else []), f"{value} has replaced {replaced}")

    def times_put(self, value):
        """Without the puts of `touch`, which repeat the value before them."""
        states = [
            None,
            *(each.kv.value for each in self.history if each.kv.key == self.base + b"k"),
        ]
        return sum(before != after == value for before, after in pairwise(states))


class Batching(Writing):
    """An error of `put_many` says which keys are written, and `get_many` sees one revision."""

    method = "put_many"
    keys = tuple(f"k{number:02}".encode() for number in range(12))

    async def prepare(self, actor):
        actor.program.whole._engine._max_request_bytes = 300  # a few keys in each request

    async def round(self, actor):
        mapping = {key: self.new_value() for key in self.rng.sample(self.keys, 8)}
        ttl = self.rng.choice([None, TTL])
        try:
            await actor.call(partial(self.make, actor, mapping, ttl=ttl, timeout=self.timeout()))
        except errors.EtcdError as error:
            for key in mapping.keys() - error.maybe_written:
                self.told([mapping[key]], written=key in error.written)
            raise
        self.told(mapping.values(), written=True)
        since = self.history.revision
        with suppress(errors.Compacted):  # again and again, until a short timeout
            found = await actor.call(partial(actor.client.get_many, self.keys))
            seen = {kv.value for kv in found.values()}
            states = [{kv.value for kv in state} for state in self.history.since(since, self.base)]
            require(seen in states, f"{actor.name} has read keys of several revisions")


class Undoing(Writing):
    """`undo` and `revert` write back what was there, and never over a change that they missed."""

    method = "undo"
    keys = ("p/a/1", "p/a/2", "p/b/1", "p/b/2")

    def __init__(self, run):
        super().__init__(run)
        self._folders = count()

    async def round(self, actor):
        await self.rng.choice([self._undo_shared, self._undo_alone, self._revert])(actor)

    def has_cause(self, warning):
        """Only `_undo_alone` of a whole folder leaves nothing to say."""
        return "whole/" not in warning and ("pykvctl revert" in warning or "meanwhile" in warning)

    async def _fill(self, actor, keys):
        await actor.do(partial(actor.client.put_many, {key: self.new_value() for key in keys}))

    async def _undo_shared(self, actor):
        keys = self.rng.sample(self.keys, self.rng.choice([1, 1, 4]))
        await self._fill(actor, keys)
        prefix = self.rng.random() < 0.5
        if prefix or self.rng.random() < 0.3:
            await actor.do(partial(actor.client.delete, "p/", prefix=True))
        await self._undo(actor, "p/" if prefix else keys[0], prefix=prefix)

    async def _undo_alone(self, actor):
        """In a folder of its own, where no other worker gives a reason to refuse."""
        parts = self.rng.choice([["p/"], ["p/a/"], ["p/a/", "p/b/"]])
        folder = f"{'whole' if parts == ['p/'] else 'some'}/{next(self._folders)}/"
        await self._fill(actor, [folder + key for key in self.keys])
        for part in parts:
            done = await actor.do(partial(actor.client.delete, folder + part, prefix=True))
        if result := await self._undo(actor, folder, prefix=True):
            undone = result.revision, len(result.changes)
            require(undone == (done.revision, done.deleted), f"{result} is not the last deletion")

    async def _undo(self, actor, key, *, prefix):
        since = self.history.revision
        undo = partial(self.make, actor, key, prefix=prefix, timeout=self.timeout())
        try:
            result = await actor.call(undo)
        except (errors.NothingToUndo, errors.KeyChanged, errors.Compacted) as error:
            if prefix:
                self._check_refusal(error, self.base + key.encode(), since)
            return None
        for change in result.changes:
            self._check(change, since)
        return result

    def _check_refusal(self, error, prefix, since):
        require("pykvctl revert" in str(error.__notes__), f"{error!r} does not name revert")
        if isinstance(error, errors.AmbiguousUndo):
            self._check_choice(error.deletions)
        changes = [each for each in self.history if each.kv.key.startswith(prefix)]
        last = changes[-1].kv.mod_revision
        deleted = sum(each.deleted for each in changes if each.kv.mod_revision == last)
        is_due = deleted > 1 and last <= since and not self._is_compacted(last - 1)
        has_rival = any(
            each.missing and each.revision != last for each in getattr(error, "deletions", ())
        )
        require(has_rival or not is_due, f"undo refuses the last deletion needlessly: {error!r}")

    def _is_compacted(self, revision):
        return any(compacted > revision for _, compacted in self.run.compactions)

    async def _revert(self, actor):
        client, prune = actor.client, self.rng.random() < 0.5
        good = await actor.do(partial(client.put, self.rng.choice(self.keys), self.new_value()))
        await actor.do(partial(client.delete, self.rng.choice(self.keys)))
        await self._fill(actor, self.rng.sample(self.keys, 2))
        revert = partial(client.revert, "p/", revision=good.revision, prune=prune)
        try:
            result = await actor.call(partial(revert, timeout=self.timeout()))
        except errors.Compacted:
            require(self._is_compacted(good.revision), "revert refuses needlessly")
            return
        for key in map(str.encode, self.keys):
            self._check_reverted(key, result, prune=prune)

    def _check_reverted(self, key, result, *, prune):
        """The first change of a key that differed is the revert's, unless it names the key."""
        wanted = [kv.value for kv in self.history.at(result.revision, self.base + key)]
        first, *later = self.history.since(result.previous_revision, self.base + key)
        if key in result.skipped:
            require(any(each != first for each in later), f"{key} is skipped without a cause")
        elif wanted or prune:
            # A guard cannot see that a missing key has come and gone.
            states = [first, *(new for old, new in pairwise([first, *later]) if old == first)]
            values = [[kv.value for kv in state] for state in states]
            require(wanted in values, f"{key} is not reverted, or over a later change")

    def _check_choice(self, deletions):
        listed = {each.revision for each in deletions}
        true = {change.kv.mod_revision for change in self.history if change.deleted}
        require(len(listed) > 1 and listed <= true, f"undo offers a choice of {deletions}")

    def _check(self, change, since):
        key = self.base + (change.before or change.after).key

        def state(revision):
            return [kv.value for kv in self.history.at(revision, key)]

        before, after = ([kv.value] if kv else [] for kv in (change.before, change.after))
        true = state(change.revision - 1), state(change.revision)
        require((before, after) == true, f"{change} has not happened")
        states = map(state, range(since, self.history.revision + 1))
        require((after, before) in pairwise(states), f"{change} is undone over a later change")

    async def conclude(self):
        pass
