"""One run of the model: workers use a recipe through a storm, and then in peace."""

import asyncio
import logging
import warnings
from collections import Counter
from contextlib import contextmanager
from operator import itemgetter

from pykvd.client import errors
from tests.harness.server import is_about_slowness
from tests.unit.client.simulated import threads
from tests.unit.client.simulated.actors import GaveUp, Program
from tests.unit.client.simulated.network import KEEPALIVE
from tests.unit.client.simulated.plan import TENANTS, draw_plan
from tests.unit.client.simulated.recipes import SCENARIOS
from tests.unit.client.simulated.recipes.scenario import Violation, require
from tests.unit.client.simulated.storm import LATEST, LONG_OUTAGE, OPERATOR, Storm
from tests.unit.client.simulated.world import World

SETTLE = KEEPALIVE + LATEST + 2
"""Seconds after the faults until late messages have arrived, and broken streams are noticed."""
PATIENCE = 120
"""Seconds that the workers get to finish what they have begun."""
ROUND_TRIPS_A_JOB = 15
"""What a worker needs for one item of a queue, with the attempts that fail."""


class Run:
    """`given` replaces fields of the seed's plan."""

    def __init__(self, seed, **given):
        self.seed = seed
        self.plan = draw_plan(seed, SCENARIOS, **given)
        is_bare = self.plan.user == TENANTS[1] and not SCENARIOS[self.plan.recipe].needs_namespace
        self.namespace = b"" if is_bare else b"app/"
        self.denials = []
        """The server's audit lines about refused permissions."""
        self.world = World(seed, level=self.plan.level)
        self.history, self.log = self.world.store.history, self.world.network.log
        self.storm = Storm(self)
        self.scenario = SCENARIOS[self.plan.recipe](self)
        self.is_stormy = True
        self.counts = Counter()
        """How often each check was made, and skipped."""
        self.compactions = []
        """The time and the revision of each."""

    @property
    def now(self):
        return self.world.scheduler.now

    def view_of(self, client):
        return client.namespace(self.namespace) if self.namespace else client

    def login(self, user):
        return {"user": user, "password": "secret"} if self.plan.user in TENANTS else {}

    def check(self):
        """Carry it out; raises Violation, or what the client should not have raised."""
        with warnings.catch_warnings(action="error", record=True) as self.warnings, self._logging():
            warnings.simplefilter("ignore", errors.LeaseLostWarning)  # of blocks that fail
            try:
                self.world.run(self._run())
                for text in (str(each.message) for each in self.warnings):
                    require(self.scenario.has_cause(text), f"a correct program is warned: {text}")
            except Exception as error:
                error.add_note(f"seed {self.seed} at {self.now:.4f} s: {self.plan}")
                raise

    def lines(self):
        """What has happened, with the changes of keys."""
        lines = list(self.log)
        for time, kv, deleted in self.history:
            change = f"delete {kv.key}" if deleted else f"put {kv.key} {kv.value} {kv.lease:x}"
            lines.append((time, f"  revision {kv.mod_revision}: {change}"))
        return [f"{time:9.4f} {text}" for time, text in sorted(lines, key=itemgetter(0))]

    @contextmanager
    def _logging(self):
        handler, logger = logging.Handler(), logging.getLogger("pykvd")
        handler.emit = self._note_log
        logger.addHandler(handler)
        try:
            yield
        finally:
            logger.removeHandler(handler)

    def _note_log(self, record):
        if is_about_slowness(str(record.msg)):  # timed by the real clock
            return
        self.world.network.note(f"    log: {(text := record.getMessage())}")
        if "request denied" in text and "permission denied" in text:
            self.denials.append(text)

    async def _enable_auth(self):
        """Without a namespace, each first letter of the scenarios' names is a granted prefix."""
        auth = self.operator.auth
        for name in ("root", "app"):
            await auth.add_role(name)
            await auth.add_user(name, "secret")
            await auth.grant_role(name, name)
        keys = (self.namespace, b"app0") if self.namespace else ("a", "{")
        await auth.grant_permission("app", "readwrite", *keys)
        for kind in (b"__claims/", b"__delays/", b"__failed/") if self.namespace else ():
            await auth.grant_permission("app", "readwrite", kind + keys[0], kind + keys[1])
        await auth.enable()

    async def _run(self):
        plan, scenario = self.plan, self.scenario
        self.operator = self.world.client(OPERATOR, wait_for_server=True, **self.login("root"))
        if plan.user in TENANTS:
            await self._enable_auth()
        self.programs = [Program(self, *each) for each in enumerate(plan.clients, 1)]
        for program in self.programs:
            actor = program.actor()
            await actor.start(scenario.prepare(actor))
        roles = [(each.actor(), role) for each in self.programs for role in scenario.roles()]
        self._arrived, self._is_calm = 0, False
        self._workers = [actor.start(self._work(actor, role)) for actor, role in roles]
        await self._await(self._weather(), "the workers do not return after the faults")
        await self._await(asyncio.gather(*self._workers), "the work does not finish")
        await self.storm.make_room()
        crowd = [self.programs[each % len(self.programs)].actor() for each in range(plan.burst)]
        self._workers = [actor.start(scenario.rush(actor)) for actor in crowd]
        await self._await(asyncio.gather(*self._workers), "the burst does not finish")
        await self._await(scenario.conclude(), "the work does not finish")
        require(not self.denials, f"the audit log has {self.denials}")
        await self._check_leftovers()

    async def _await(self, work, text):
        """Raises Violation if that takes too long, and at once what a worker raises."""
        plan = self.plan
        # Each further round takes time, and more on a slow network.
        rounds = (10 + 100 * plan.latency) * (plan.rounds - 1)
        backlog = ROUND_TRIPS_A_JOB * plan.latency * self.scenario.backlog()
        seconds = 2 * plan.seconds + LONG_OUTAGE + PATIENCE + 4 * plan.burst + rounds + backlog
        future, until = asyncio.ensure_future(work), self.now + seconds
        while not future.done():
            require(self.now < until, f"{text}: {self.scenario.state()}")
            await asyncio.wait([future], timeout=0.5)
            for each in self._workers:
                if each.done():
                    each.result()
        future.result()

    async def _weather(self):
        await self.storm.rage()
        if not self.scenario.works_when_full:
            await self.storm.make_room()
        await self.scenario.mend(self.operator)
        while self._arrived < len(self._workers):  # noqa: ASYNC110 - threads count too
            await asyncio.sleep(0.5)
        await asyncio.sleep(SETTLE if self.plan.has_outages else 2)
        self.world.network.note("now everything has to work")
        self._is_calm = True

    async def _work(self, actor, role):
        while self.is_stormy:
            try:
                await role(actor)
            except (GaveUp, TimeoutError, errors.EtcdError) as error:
                actor.note(f"gets {error!r}")
                if not self._is_excused(actor, error):
                    raise Violation(f"{actor.name} got {error!r} without a cause") from error
                if getattr(error, "maybe_applied", False) and self.world.rng.random() < 0.7:
                    continue  # at once, while the client still undoes that call
            await actor.sleep(self.world.rng.uniform(0, self.scenario.pause))
        self._arrived += 1
        while not self._is_calm:
            await actor.sleep(0.5)
        await self.scenario.finish(actor, role)
        for _ in range(self.plan.rounds - 1):
            await self.scenario.again(actor, role)

    def _is_excused(self, actor, error):
        if isinstance(error, GaveUp | TimeoutError):
            return True
        if isinstance(error, errors.NoSpace):
            return self.storm.was_full
        if isinstance(error, errors.Unavailable):
            return self.troubled(actor)
        is_loss = isinstance(error, errors.LeaseLost | errors.LeaseNotFound)
        return is_loss and self.scenario.has_losses

    def troubled(self, actor, since=0.0, until=float("inf")):
        """Whether a message of the actor's client has met a fault."""
        number, troubles = actor.program.number, self.world.network.troubles
        return any(whose == number and since <= time <= until for time, whose in troubles)

    async def _check_leftovers(self):
        """First with open clients, which would go on renewing what they have forgotten."""
        store = self.world.store
        await asyncio.sleep(self.scenario.ttl + 2 if self.plan.has_losses else 2)
        left = [kv for kv in self.history.now() if not self.scenario.is_operators(kv)]
        keys = [kv.key for kv in left if not self.scenario.keeps(kv)]
        require(not keys, f"keys are left behind: {keys}")
        leases = set(store.leases) - {each.id for each in self.scenario.leases.values()}
        require(not leases, f"leases are left behind: {leases}")
        for program in self.programs:
            await program.close()
        await self.operator.close()
        await asyncio.sleep(2)
        stacks = threads.where(self.world.threads)
        require(not stacks, f"threads are left behind: {stacks}")
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        require(not tasks, f"tasks are left behind: {tasks}")
