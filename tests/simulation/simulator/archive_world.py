"""A simulated cluster that archives to a store which fails, fills up, loses and spoils objects.

`archive_clocks` makes its clocks jump, `archive_stops` stops its members in the end, and
`archive_checks` judges the restores.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest

from pykvd.cluster.archiver import (
    archive_check,
    archive_state,
    archiver,
    change_journal,
)
from pykvd.config import Config
from pykvd.server.wiring import source_of
from pykvd.store.archive import StoreError, container
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend import export_spill, spool
from pykvd.store.mvcc.revision_times import TOLERANCE_NS
from tests.simulation.simulator import world as worlds
from tests.simulation.simulator.archive_accidents import run_accidents
from tests.simulation.simulator.archive_checks import SETTLE_SECONDS, Restores, revisions
from tests.simulation.simulator.archive_clocks import SECOND, JumpingClocks
from tests.simulation.simulator.archive_model import Model
from tests.simulation.simulator.archive_stops import draw_stop, run_stop
from tests.simulation.simulator.clocks import COMPARING_NS, right_time
from tests.simulation.simulator.member import Process
from tests.simulation.simulator.plan import Plan, draw_plan
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import Result, SeedFailed, run_world
from tests.simulation.simulator.variety import with_variety
from tests.unit.store.archive.cluster import MemoryStore

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from tests.simulation.simulator.loop import ProcessLoop

TROUBLES = ("outage", "full", "lose", "lose_all", "damage")
#: How a store may keep a snapshot that it has acknowledged, given the place of the damage.
SPOILINGS = {
    "empty": lambda *_: b"",
    "cut": lambda data, at: data[:at],
    "altered": lambda data, at: data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :],
}
#: Damage spares the format's number, because a higher one means a newer release and no damage.
INTACT_BYTES = len(container.MAGIC) + 1
#: Snapshots are written in blocks of this size, so that these small stores have several.
BLOCK_BYTES = 8192
LAG_SECONDS = 1.5
CALM = Plan(seconds=4.0, quiet_seconds=6.0, watchers=0)
KEY = bytes(range(32))


class SlowArchive(Archive):
    """`write` returns a coroutine for `run`. It reads its content late, as a slow upload does."""

    process: ArchivingProcess

    @property
    def is_remote(self) -> bool:
        return self.process.world.is_remote

    async def write(self, name: Name, content: Iterable[bytes], **options: bool) -> int:
        process, world = self.process, self.process.world
        await world.upload(name)
        world.store.life = process.id, process.life
        with pytest.MonkeyPatch.context() as patch:
            if name.kind is ObjectKind.SNAPSHOT:
                patch.setattr(container, "BLOCK_BYTES", BLOCK_BYTES)
            return super().write(name, content, **options)


class ArchivingProcess(Process):
    """A member with an archiver, whose requests take time and may get no answer."""

    world: ArchiveWorld
    #: How long the calls of its clients take to finish when it stops.
    drain_seconds = 0.0

    async def _serve(self) -> None:
        world, node = self.world, self.node
        rng = world.rng_for(f"archive {self.id} {self.life}")

        async def run(work: Callable[[], Any]) -> object:
            await asyncio.sleep(rng.uniform(0.0, 0.2))
            if asyncio.iscoroutine(outcome := work()):
                outcome = await outcome
            await asyncio.sleep(rng.uniform(0.0, 0.1))
            if rng.random() < world.unanswered and not world.healed:
                raise StoreError("no answer")
            return outcome

        world.jumping.attach(self)
        world.model.watch(self)
        archive = SlowArchive(world.store, world.keys, time_ns=node.local.machine.time_ns)
        archive.process = self
        with pytest.MonkeyPatch.context() as patch:
            if world.is_large:
                patch.setattr(archive_check, "BYTES_MAX", 1)
            self.archiver = archiver.Archiver(source_of(node), world.config, archive, run=run)
        await super()._serve()
        if self.serving:
            self.archiver.start()

    async def _stop(self, loop: ProcessLoop) -> None:
        await self.node.leader.resign()
        if self.drain_seconds:
            await asyncio.sleep(self.drain_seconds)
        await self.archiver.finish()
        await super()._stop(loop)


class Written(NamedTuple):
    """An object: when and by whom it was written, its last revision, and its label's error."""

    time_ns: int
    revision: int
    life: tuple[int, int]
    error_ns: int

    @property
    def is_right(self) -> bool:
        return abs(self.error_ns) <= TOLERANCE_NS


class WatchedStore(MemoryStore):
    """Checks that pruning takes no revision that the retention keeps, nor the newest moment."""

    def __init__(self, world: ArchiveWorld) -> None:
        super().__init__()
        self._world = world
        self.written: dict[str, Written] = {}
        #: The member that makes the present request, and how often it was started.
        self.life = (0, 0)
        self.has_lost = False
        self._flipped: set[str] = set()
        #: One of SPOILINGS, for as long as new snapshots are spoilt.
        self.spoiling = ""
        self._spoilt: set[str] = set()
        self._places = world.rng_for("places of damage")
        #: Since when uploads are refused, while listings, downloads and deletions work.
        self.refuses_since_ns: float = math.inf

    @property
    def damaged(self) -> set[str]:
        return (self._flipped | self._spoilt) & self.objects.keys() & self.written.keys()

    def damage(self, path: str) -> None:
        if path not in self._spoilt:
            super().damage(path)
            self._flipped ^= {path}

    def write(self, path: str, pieces: Iterable[bytes]) -> int:
        if self.refuses_since_ns < math.inf:
            raise StoreError("write to memory: access denied")
        if Link.parse(path):  # its name is its content, so a retry may repeat it
            self.objects.pop(path, None)
            return super().write(path, pieces)
        size = super().write(path, pieces)
        name, now_ns = Name.parse(path), self._world.now_ns
        self.written[path] = Written(now_ns, name.last, self.life, name.until - now_ns)
        if self.spoiling and name.kind is ObjectKind.SNAPSHOT:
            at = self._places.randrange(INTACT_BYTES, size)
            self.objects[path] = SPOILINGS[self.spoiling](self.objects[path], at)
            self._spoilt.add(path)
        return size

    def delete(self, paths: Sequence[str]) -> Sequence[str]:
        world = self._world
        before = revisions(world.catalog().stretches())
        newest = self._newest_moments()
        locked = super().delete(paths)
        world.count("pruned")
        if lost := newest - self._newest_moments():
            world.violations.append(f"pruning took the newest restorable moment: {lost}")
        horizon = self._ages_until_ns() - int(world.keep_seconds * SECOND) + world.slack_ns
        # A write counts from its label, which is the time of its proposal.
        applied, *pending = world.model.during(horizon, horizon)
        kept = max(each.revision for each in (applied, *(e for e in pending if e.proposed)))
        if lost := [e for e in before - revisions(world.catalog().stretches()) if e >= kept]:
            world.violations.append(f"pruning took revisions {sorted(lost)}")
        return locked

    def _newest_moments(self) -> set[tuple[str, int]]:
        """The newest revision that whole objects restore, and each identity's newest entry."""
        usable = self._world.catalog().without({*map(Name.parse, self.damaged)})
        ends = [each.runs[-1][-1].name for each in usable.timelines if each.runs]
        entries = {(each.timeline.short, each.end) for each in ends if each.timeline.format > 1}
        return {("revision", max(each.last for each in ends)), *entries} if ends else set()

    def _ages_until_ns(self) -> int:
        """Up to when backups have aged: refused uploads cost at most two intervals."""
        world = self._world
        if world.counts["archive full"] or world.jumping.errors:
            return world.now_ns
        cost_ns = 2 * world.config.backup_every * SECOND
        return int(min(world.now_ns, self.refuses_since_ns + cost_ns))


class ArchiveWorld(worlds.World):
    """Make it within `archiving`. Without a `calm` plan, the seed chooses all troubles."""

    replay = "make sim SEED={} FLAGS=--archive"

    def __init__(
        self,
        seed: int,
        *,
        calm: Plan | None = None,
        right_clocks: bool = False,
    ) -> None:
        rng = self._troubles = self.rng_of(seed, "archive")
        drawn = draw_plan(self.rng_of(seed, "plan"))
        plan = replace(
            drawn,
            lasting=(),
            rot=False,
            rollout=False,
            seconds=min(drawn.seconds, 20.0),
            users=drawn.users or rng.choice(((), ("u1",), ("u1",))),
            faults=(*drawn.faults, "pause leader"),
            clock_skew=0.0,
            wall_skew=min(drawn.wall_skew, 0.1),
            weights=drawn.weights | {"time": 0.0},
            think_seconds=max(drawn.think_seconds, 0.1),
            watchers=0,
            readers=0,
            crowd=False,
            greedy=0,
        )
        if right_clocks:
            plan = replace(plan, wrong_clock=Plan().wrong_clock)
        super().__init__(seed, calm or with_variety(plan, self.rng_of(seed, "variety")))
        self.model, self.store = Model(self), WatchedStore(self)
        self.keep_seconds = 1000 if calm else rng.choice((6, 1000))
        self.config = Config(
            backup_to="memory",
            backup_lag=LAG_SECONDS,
            backup_every=2.0 if calm else rng.choice((2.0, 5.0, 1000.0)),
            backup_keep=f"{self.keep_seconds}s",
        )
        self.unanswered = 0.0 if calm else rng.choice((0.0, 0.1))
        self._delays = self.rng_for("uploads")
        self._longest_upload = 0.0 if calm else self._delays.choice((0.0, 0.0, 4.0))
        self.keys = rng.choice(((), (KEY,)))
        self.jumping = JumpingClocks(self, rng, 0 if calm else rng.choice((0, 1, 1, 2, 4)))
        if right_clocks:
            self.jumping.jumps.clear()
        self.violations: list[str] = []
        self.foreign: dict[str, bytes] = {}
        stopping = self.rng_for("stops")
        #: What an operator does once everything else is checked.
        self.stops = [draw_stop(stopping) for _ in range(0 if calm else stopping.randrange(3))]
        #: Whether the members take the store for a bucket, whose objects they read only once.
        self.is_remote = False
        #: Whether each object is too large for the periodic check, which reads its first block.
        self.is_large = False
        if not calm:
            kinds = [each for each in TROUBLES if rng.random() < 0.4]
            for _ in range(rng.choice((1, 2, 4)) if kinds else 0):
                when = rng.uniform(2.0, self.plan.seconds - 1.0)
                self.scheduler.at(when, getattr(self, f"_{rng.choice(kinds)}"))
            if rng.random() < 0.3:
                self.foreign = other_cluster()
                self.store.objects.update(self.foreign)
            self._draw_bad_uploads(keeps_objects={*kinds} <= {"outage", "full"})
            self._draw_restarts_and_quota()

    @property
    def now_ns(self) -> int:
        return right_time(self.scheduler.now)

    @property
    def slack_ns(self) -> int:
        """How wrong a clock may be without being noticed."""
        wrong = COMPARING_NS if self.plan.wrong_clock else 0
        return wrong + int(2 * self.plan.wall_skew * SECOND) + SECOND // 1000

    def catalog(self, now_ns: int = 0) -> Catalog:
        """Of this cluster's objects."""
        own = ((p, len(data)) for p, data in self.store.objects.items() if p not in self.foreign)
        return Catalog(own, now_ns or self.now_ns)

    # Troubles

    async def upload(self, name: Name) -> None:
        """Wait for as long as an object takes."""
        if self._longest_upload and not self.healed:
            self.count(f"slow upload of a {name.kind.value}")
            left = self.plan.seconds - self.scheduler.now
            await asyncio.sleep(min(left, self._delays.uniform(0.0, self._longest_upload)))

    def _for_a_while(
        self, what: str, owner: object, name: str, value: object, back: object
    ) -> None:
        self.note("the archive: %s", what)
        self.count(f"archive {what}")
        setattr(owner, name, value)
        end = min(self.scheduler.now + self._troubles.uniform(0.5, 4.0), self.plan.seconds)
        self.scheduler.at(end, lambda: setattr(owner, name, back))

    def _outage(self) -> None:
        self._for_a_while("outage", self.store, "failure", StoreError("no connection"), None)

    def _full(self) -> None:
        self._for_a_while("full", self.store, "capacity", self.store.size, math.inf)

    def _draw_bad_uploads(self, *, keeps_objects: bool) -> None:
        """Each trouble lasts long enough for a short retention to pass the last good snapshot."""
        rng = self.rng_for("bad uploads")
        # What happens to an object after its only download stays unnoticed.
        self.is_remote = keeps_objects and rng.random() < 0.5
        # Only the next regular snapshot replaces a large one whose damage is unnoticed.
        is_replaced = self.config.backup_every < self.plan.quiet_seconds - SETTLE_SECONDS
        self.is_large = keeps_objects and is_replaced and rng.random() < 0.7
        if self.is_large:
            self.count("archive has large objects")
        for trouble in (partial(self.spoil, rng.choice([*SPOILINGS])), self.refuse):
            if rng.random() < (0.7 if self.is_large else 0.3):
                begin = rng.uniform(2.0, self.plan.seconds / 2)
                end = min(begin + rng.uniform(1.0, 20.0), self.plan.seconds)
                self.scheduler.at(begin, partial(trouble, until=end))

    def _draw_restarts_and_quota(self) -> None:
        """Both are there to mislead pruning, so only worlds in which backups expire get them."""
        if self.keep_seconds > self.plan.seconds + self.plan.quiet_seconds:
            return
        rng = self.rng_for("restarts and quota")
        for _ in range(rng.choice((0, 0, 1, 3))):
            when = rng.uniform(2.0, self.plan.seconds - 1.0)
            self.scheduler.at(when, partial(self.restart_leader, is_graceful=rng.random() < 0.7))
        if rng.random() < 0.25:
            when = rng.uniform(2.0, self.plan.seconds / 2)
            self.scheduler.at(when, partial(self._set_quota, rng.uniform(0.8, 1.5)))

    def restart_leader(self, *, is_graceful: bool) -> None:
        """Have the leader forget what it has read."""

        def start() -> None:
            if leader.running and leader.stopping and not self.healed:
                self.scheduler.after(0.2, start)
            elif not self.healed:
                leader.start()

        leader = self.leader()
        if leader is None or not leader.serving:
            return
        self.note("m%d, the leader, is restarted", leader.id)
        self.count("leader restarted")
        self.faults.note_trouble()
        if is_graceful:
            leader.stop()
        else:
            leader.kill()
        self.scheduler.after(0.2, start)

    def _set_quota(self, share: float) -> None:
        """Limit the store to a share of its present size, until all troubles end."""
        self.note("the archive: has a quota")
        self.count("archive full")
        self.count("archive has a quota")
        self.store.capacity = share * self.store.size
        self.scheduler.at(self.plan.seconds, lambda: setattr(self.store, "capacity", math.inf))

    def spoil(self, how: str, *, until: float) -> None:
        """Acknowledge snapshots, but keep them unreadable."""
        self.note("the archive: keeps snapshots %s", how)
        self.count("archive spoils snapshots")
        self.store.spoiling = how
        self.scheduler.at(until, lambda: setattr(self.store, "spoiling", ""))

    def refuse(self, *, until: float) -> None:
        """Refuse uploads, but go on deleting."""
        self.note("the archive: refuses uploads")
        self.count("archive refuses uploads")
        self.store.refuses_since_ns = self.now_ns
        self.scheduler.at(until, lambda: setattr(self.store, "refuses_since_ns", math.inf))

    def _victims(self, what: str, count: int | None = 1) -> list[str]:
        paths = sorted(set(self.store.objects) - set(self.foreign))
        found = self._troubles.sample(paths, min(len(paths), count or len(paths)))
        self.note("the archive: %s %s", what, found)
        self.count(f"archive {what}")
        return found

    def _lose(self, count: int | None = 1) -> None:
        for path in self._victims("loses", count):
            del self.store.objects[path]
            self.store.has_lost = True

    def _lose_all(self) -> None:
        self._lose(None)

    def _damage(self) -> None:
        for path in self._victims("damages"):
            self.store.damage(path)

    # The checks

    def _calm_down(self) -> None:
        self.store.failure = None
        Restores(self).check_moments()
        super()._calm_down()

    def _check(self) -> None:
        super()._check()
        if self.violations:
            raise Violation(self.violations[0])
        if self.foreign.keys() - self.store.objects.keys():
            raise Violation("objects of the other cluster were removed")
        restores = Restores(self)
        restores.check_newest()
        restores.check_moments()
        for stop in self.stops:
            run_stop(self, stop)


@contextmanager
def archiving() -> Iterator[None]:
    """Have the members of new worlds archive."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(worlds, "Process", ArchivingProcess)
        # So that the retry after a long series of failures falls into the quiet time.
        patch.setattr(archive_state, "PAUSE_MAX_S", 8.0)
        # So that these short runs spill.
        patch.setattr(change_journal, "CROWDED", 15 / change_journal.STEPS_MAX)
        patch.setattr(change_journal, "TABLE_CHANGES_MAX", change_journal.STEPS_MAX)
        patch.setattr(export_spill, "GROWTH_SHARE", 0.0)
        patch.setattr(export_spill, "READ_SHARE", 2.0)
        patch.setattr(spool, "RESERVE_BYTES", -(1 << 40))  # whatever room this machine has
        yield


@cache
def other_cluster() -> dict[str, bytes]:
    """The objects of a cluster with the same ID that ran at the same time."""
    world = ArchiveWorld(-1, calm=CALM)
    run_world(world)
    return world.store.objects


@contextmanager
def archive_world(seed: int, *, right_clocks: bool = False) -> Iterator[ArchiveWorld]:
    """The world of a seed."""
    with archiving():
        yield ArchiveWorld(seed, right_clocks=right_clocks)


def run_archive(seed: int, *, right_clocks: bool = False) -> ArchiveWorld:
    """Run a seed. Raises `SeedFailed`."""
    with archive_world(seed, right_clocks=right_clocks) as world:
        run_world(world)
    return world


def attempt_archive(seed: int) -> Result:
    """Run a seed, in whichever process; one in four also draws a series of accidents."""
    try:
        accidents = run_accidents(seed) if seed % 4 == 0 else Counter()
        return Result(seed, run_archive(seed).counts + accidents, "")
    except SeedFailed as failure:
        return Result(seed, Counter(), str(failure))
