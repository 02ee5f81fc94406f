"""Model of all ways in which a job can end, drawn together.

Handlers succeed, fail, outlast their timeout, guard a write, or return what cannot be stored.
Meanwhile others put the same names, cancel, clear, and put dead letters back.
"""

import asyncio
import math
import threading
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import permutations

from pykvd.client import GiveUp, Retry, errors, put
from pykvd.client.queues.worker import TTL
from tests.unit.client.simulated.actors import GaveUp
from tests.unit.client.simulated.plan import BARE
from tests.unit.client.simulated.recipes.queues import id_of
from tests.unit.client.simulated.recipes.scenario import Scenario, Violation, require

TIMEOUT = 1.5
ATTEMPTS = 3
SECRET = "password"
SECONDS = (0.05, 0.05, 0.5, 0.5, 1.0, 1.5 * TIMEOUT, 3 * TIMEOUT, 11 * TIMEOUT)
GUARDS = (None, None, None, "held", "progress")
ENDS = (
    *["returns"] * 6,
    *("raises", "raises GiveUp", "raises a bad Retry", "returns Retry", "returns GiveUp"),
    "returns a dict",
)


@dataclass
class Call:
    """One call of `work`, or one `claim` block."""

    actor: object
    timeout: float = math.inf
    stopped: float = math.inf
    was_interrupted: bool = False


@dataclass
class Attempt:
    call: Call
    value: bytes
    name: bytes | None
    marker: object
    began: float
    ended: float = math.inf
    is_guarded: bool = False
    has_succeeded: bool = False
    """Whether the handler has done its work, with any guarded write, and has returned."""

    @property
    def has_timed_out(self):
        return self.ended >= self.began + self.call.timeout

    def __str__(self):
        return f"{self.value} in {self.call.actor.name} from {self.began:.3f} to {self.ended:.3f}"


def delay_after(attempt):
    return 0.5 if attempt == 1 else 10**400


class Ending(Scenario):
    method = "queue"
    ways = BARE
    pause = 2.0

    def __init__(self, run):
        super().__init__(run)
        self.ttl = TTL
        self.folder = self.base + b"q#/"
        self._result_ttl = self.rng.choice([None, 5, 5])
        self._attempts = []
        self._names = {}
        """Of each value."""
        self._keys = []
        self._cancelled = set()
        self._has_cleared = False
        self._put_back = set()
        self._complaints = {}
        """The first breach of each promise."""

    def roles(self):
        return [self._produce, self._supervise, *super().roles()]

    def _queue(self, actor):
        return self.make(actor, "q")

    def _complain(self, promise, text):
        self._complaints.setdefault(promise, text)

    # What the programs do

    async def _produce(self, actor):
        value = b"value %d" % len(self._names)
        name = self._names[value] = self.rng.choice([b"a", b"a", b"b", None, None])
        delay = self.rng.choice([0, 0, 0, 1])
        adding = partial(self._queue(actor).put, value, name=name, delay=delay)
        self._keys.append(await actor.call(adding))

    async def _supervise(self, actor):
        acts = [self._cancel, self._retry, self._retry, self._ask] * 5 + [self._clear]
        if self._keys:
            await self.rng.choice(acts)(actor, self._queue(actor))

    async def _cancel(self, actor, queue):
        self._cancelled.add(key := self.rng.choice(self._keys[-4:]))
        await actor.call(partial(queue.cancel, key))

    async def _clear(self, actor, queue):
        self._has_cleared = True
        await actor.call(queue.clear)

    async def _retry(self, actor, queue):
        if letters := await actor.call(queue.failed):
            letter = self.rng.choice(letters)
            if "had succeeded" in (letter.error or ""):
                self._put_back.add(letter.value)
            await actor.sleep(self.rng.choice([0, 2]))
            await actor.call(partial(queue.put_back, letter))

    async def _ask(self, actor, queue):
        key, since = self.rng.choice(self._keys[-6:]), self.history.revision
        status = await actor.call(partial(queue.status, key))
        true = {self._status(key, each) for each in range(since, self.history.revision + 1)}
        if status.replace("delayed", "waiting") not in true:
            self._complain("the status is true", f"{key} is {status}, not {true}")

    def _status(self, key, revision):
        state = {kv.key.removeprefix(self.folder): kv for kv in self.history.at(revision)}
        job_id = key.partition(b"job/")[2]
        if b"job/" + job_id not in state:
            ended = {"failed": b"failed/", "done": b"result/"}
            return next((word for word, at in ended.items() if at + job_id in state), "unknown")
        for place, kv in state.items():
            if place.startswith(b"run/") and id_of(kv) == job_id and b"cancelled" not in kv.value:
                worker = state.get(b"worker/" + place.split(b"/")[1])
                return "claimed" if worker and worker.lease else "waiting"
        return "waiting"

    async def round(self, actor):
        await (self._claim if self.rng.random() < 0.2 else self._work)(actor)

    async def _work(self, actor):
        call = Call(actor, TIMEOUT)
        stop = threading.Event()

        def stopping():
            call.stopped = self.run.now
            stop.set()

        seconds = self.rng.choice([3, 10, 25]) if self.run.is_stormy else 3
        self.run.world.scheduler.after(
            seconds * self.rng.random() + 10 * self.plan.latency, stopping
        )
        handler = actor.function(lambda job: self._handle(call, job, job.value, job._run.marker))
        options = {"attempts": ATTEMPTS, "retry_delay": delay_after, "job_timeout": TIMEOUT}
        options |= {"concurrency": self.rng.choice([1, 3]), "result_ttl": self._result_ttl}
        try:
            await actor.call(partial(self._queue(actor).work, handler, stop=stop, **options))
        except GaveUp:
            call.was_interrupted = True
            raise
        except errors.EtcdError as error:
            raise Violation(f"{error!r} escapes from {actor.name}") from error
        except (TypeError, ValueError) as error:
            self._complain("no job ends a worker", repr(error))

    async def _claim(self, actor):
        call = Call(actor)
        claim = self._queue(actor).claim(timeout=2, ttl=TTL, attempts=ATTEMPTS, on_lost="ignore")

        async def block(value):
            marker = claim._acquisitions.current().recipe._marker
            if isinstance(returned := await self._handle(call, claim, value, marker), Exception):
                raise returned

        try:
            with suppress(KeyError, TypeError, GiveUp, Retry, errors.QueueEmpty):
                await actor.within(claim, block)
        except (GaveUp, errors.EtcdError):
            call.was_interrupted = True
            raise

    async def _handle(self, call, job, value, marker):
        self._attempts.append(attempt := Attempt(call, value, job.name, marker, self.run.now))
        if job.attempt > ATTEMPTS:
            self._complain("attempts are limited", attempt)
        actor, is_stormy = call.actor, self.run.is_stormy
        seconds = self.rng.choice(SECONDS if is_stormy else SECONDS[:4])
        guard, end = self.rng.choice(GUARDS), self.rng.choice(ENDS)
        actor.note(f"begins {value} for {seconds} s, with the guard {guard}, and then {end}")
        try:
            try:
                await actor.sleep(seconds)
            except asyncio.CancelledError:
                if call.timeout == math.inf or self.rng.random() < 0.5:
                    raise
                await actor.sleep(0.3)  # cleans up, and swallows the cancellation
                return None
            is_done = True
            if guard:
                attempt.is_guarded = True
                is_done = await self._write(actor, job, value, guard)
            attempt.has_succeeded = is_done and end in {"returns", "returns a dict"}
            return self._end(end, value)
        finally:
            attempt.ended = self.run.now

    async def _write(self, actor, job, value, guard):
        if guard == "progress":
            return await actor.do(partial(job.progress, value))
        writing = actor.client.txn().when(job.held()).then(put("done", b"did " + value))
        return bool(await actor.do(writing.commit))

    def _end(self, end, value):
        match end:
            case "raises":
                raise KeyError(SECRET)
            case "raises GiveUp":
                raise GiveUp("no address")
            case "raises a bad Retry":
                raise Retry("120")
            case "returns Retry":
                return Retry(0.5)
            case "returns GiveUp":
                return GiveUp("no address")
        return {} if end == "returns a dict" else value

    def editable(self):
        """Deleting a worker's key is the quickest way to lose a lease."""
        return self.history.now(self.folder + b"worker/")

    async def finish(self, actor, role):
        while role == self.round and self.backlog():
            await self._work(actor)

    async def again(self, actor, role):
        with suppress(TimeoutError):
            await self._produce(actor)
        await self.finish(actor, self.round)

    async def rush(self, actor):
        """The scenario `work` has the bursts."""

    def backlog(self):
        return sum(len(self.history.now(self.folder + each)) for each in (b"job/", b"run/"))

    # The promises

    async def conclude(self):
        await asyncio.sleep(TTL + 2)  # the longest handler ends, and so does each lease
        actor = self.run.programs[0].actor()
        await actor.start(self.finish(actor, self.round))
        await asyncio.sleep(7)  # the results expire
        puts = [kv for _, kv, _ in self.history if kv.value in self._names]
        order = list(dict.fromkeys(kv.value for kv in puts))
        for first, second in permutations(self._attempts, 2):
            if first.began <= second.began:
                self._check_pair(first, second, order)
        self._check_fates(puts, order)
        self._check_store(puts)
        require(
            not self._complaints, "; ".join(f"{a}: NO, {b}" for a, b in self._complaints.items())
        )

    def _has_lease(self, attempt, until):
        """Whether an attempt's worker has had its key and lease from the take until a time."""
        key = self.folder + b"worker/" + attempt.marker.key.split(b"/")[-3]
        revisions = range(attempt.marker.revision, self.history.revision_at(until) + 1)
        return all(any(kv.lease for kv in self.history.at(each, key)) for each in revisions)

    def _is_left(self, attempt, until):
        """Whether an attempt's worker has ended by a time, without waiting for the handler."""
        call = attempt.call
        return call.was_interrupted or (attempt.has_timed_out and call.stopped <= until)

    def _check_pair(self, first, second, order):
        if first.name and first.name == second.name:
            has_leases = all(self._has_lease(each, second.began) for each in (first, second))
            if second.began < first.ended:
                is_over = second.began >= first.began + 10 * first.call.timeout
                is_excused = is_over or not has_leases or self._is_left(first, second.began)
                if not self.skips("names of running handlers", excused=is_excused):
                    self._complain("a name never runs twice at once", f"{first}, and {second}")
            elif has_leases:
                self.skips("names of running handlers", excused=False)
            is_outdated = order.index(second.value) < order.index(first.value)
            if is_outdated and self._has_lease(second, second.began):
                self._complain("the last value runs last", f"{second}, after {first}")
        is_repeat = first.has_succeeded and first.value == second.value
        if is_repeat and self.history.time_of(second.marker.revision) > self._counts_from(first):
            self._complain("a success is not repeated", f"{first}, and {second}")

    def _counts_from(self, success):
        """The time after which no worker may take the job of a handler that has succeeded."""
        stored = success.ended + 0.5 + 30 * self.plan.latency + 5 * self.run.storm.was_full
        is_held = self._has_lease(success, math.inf if self.run.storm.was_full else stored)
        is_in_time = not success.has_timed_out
        if (
            success.value in self._put_back
            or self._is_left(success, stored)
            or self.run.troubled(success.call.actor, success.began - TTL, stored + TTL)
            or (success.is_guarded and not (is_held and is_in_time))
            or (self.run.storm.was_full and not (is_held and is_in_time))
        ):
            return math.inf
        return success.ended if is_held and is_in_time else stored

    def _check_fates(self, puts, order):
        done = {each.value for each in self._attempts if each.has_succeeded}
        letters = self.history.now(self.folder + b"failed/")
        kept = done | {kv.value.rpartition(b"\n")[2] for kv in letters}
        last = {self._names[value] or value: value for value in order}
        for kv in puts:
            is_removed = self._has_cleared or kv.key.removeprefix(self.base) in self._cancelled
            if kv.value in last.values() and kv.value not in kept and not is_removed:
                self._complain("no job is lost", kv.value)
        for value in set(order) - done:
            if self.history.puts[b"1b" + value]:
                self._complain("only a success has a result", value)

    def _check_store(self, puts):
        if any(SECRET.encode() in kv.value for _, kv, _ in self.history):
            self._complain("no message is stored", SECRET)
        keys = defaultdict(set)
        for kv in puts:
            keys[kv.value].add(kv.key)
        if moved := [value for value, its in keys.items() if len(its) > 1]:
            self._complain("a job keeps its key", moved)
        for state in self.history.since(1, self.folder):
            values = [kv.value.rpartition(b"\n")[2] for kv in state]
            names = [name for each in values if (name := self._names.get(each))]
            if len(names) > len(set(names)):
                self._complain("a name has one job or dead letter", values)

    def keeps(self, kv):
        if kv.key.startswith(self.folder + b"name/"):
            # A `clear` that is cut short may leave a name's key, which the next put replaces.
            return self._has_cleared or bool(self.history.now(self.folder + b"failed/" + kv.value))
        return kv.key.startswith((self.folder + b"failed/", self.base + b"done"))
