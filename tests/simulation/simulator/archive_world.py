"""A simulated cluster that archives to a store which fails, fills up and loses objects.

Every restore must equal the model or be refused, and the listing must say beforehand which.
"""

from __future__ import annotations

import asyncio
import math
import shutil
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.backup.moments import Moment, rebuild_moment
from pykvd.backup.verbs import survey
from pykvd.cluster.maintenance import archive_tip, archive_writer, archiver
from pykvd.config import Config
from pykvd.store.archive import ArchiveError, StoreError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import History, Name
from pykvd.store.archive.objects import Archive
from tests.simulation.simulator import world as worlds
from tests.simulation.simulator.archive_model import Model, Version, read_store
from tests.simulation.simulator.clocks import COMPARING_NS, right_time
from tests.simulation.simulator.member import Process
from tests.simulation.simulator.plan import DAY_SECONDS, Plan, draw_plan
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import run_world
from tests.unit.store.archive.cluster import MemoryStore

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from pykvd.store.archive.history import Stretch
    from tests.simulation.simulator.loop import ProcessLoop

SECOND = 10**9
TROUBLES = ("outage", "full", "lose", "lose_all", "damage", "jump")
LAG_SECONDS = 1.5
SETTLE_SECONDS = 5.0
"""What is older than this at the end of the quiet time must be restorable."""
MOMENTS = 8
"""Revisions, and as many times, that are restored."""


class ArchivingProcess(Process):
    """A member with an archiver, whose requests take time and may get no answer."""

    world: ArchiveWorld

    async def _serve(self) -> None:
        world, node = self.world, self.node
        rng = world.rng_for(f"archive {self.id} {self.life}")

        async def run(work: Callable[[], Any]) -> object:
            await asyncio.sleep(rng.uniform(0.0, 0.2))
            outcome = work()
            await asyncio.sleep(rng.uniform(0.0, 0.1))
            if rng.random() < world.unanswered and not world.healed:
                raise StoreError("no answer")
            return outcome

        time_ns = node.machine.time_ns
        node.machine = node.machine._replace(time_ns=lambda: time_ns() + world.jump_ns)
        world.model.watch(self)
        archive = Archive(world.store, time_ns=node.machine.time_ns)
        self.archiver = archiver.Archiver(node, world.config, archive, run=run)
        await super()._serve()
        if self.serving:
            self.archiver.start()

    async def _stop(self, loop: ProcessLoop) -> None:
        await self.node.hand_over()
        await self.archiver.finish()
        await super()._stop(loop)


class WatchedStore(MemoryStore):
    """Checks that pruning takes no revision that the retention keeps."""

    def __init__(self, world: ArchiveWorld) -> None:
        super().__init__()
        self._world = world
        #: When each object was written, and its last revision.
        self.written: list[tuple[int, int]] = []

    def write(self, path: str, pieces: Iterable[bytes]) -> int:
        size = super().write(path, pieces)
        self.written.append((self._world.now_ns, Name.parse(path).last))
        return size

    def delete(self, paths: Sequence[str]) -> Sequence[str]:
        world = self._world
        before = _revisions(world.catalog().stretches())
        locked = super().delete(paths)
        world.count("pruned")
        horizon = world.now_ns - int(world.keep_seconds * SECOND) + world.slack_ns
        kept = world.model.during(horizon, world.now_ns)[0].revision
        if lost := [e for e in before - _revisions(world.catalog().stretches()) if e >= kept]:
            world.violations.append(f"pruning took revisions {sorted(lost)}")
        return locked


class ArchiveWorld(worlds.World):
    """Make it within `archiving`. Unless `calm`, the seed chooses the troubles of the store."""

    def __init__(self, seed: int, *, calm: bool = False, old_format: bool = False) -> None:
        rng = self._troubles = self.rng_of(seed, "archive")
        drawn = draw_plan(self.rng_of(seed, "plan"))
        old_format = old_format or drawn.rollout
        plan = replace(
            drawn,
            lasting=(),
            rot=False,
            seconds=min(drawn.seconds, 20.0),
            users=drawn.users or rng.choice(((), ("u1",), ("u1",))),
            faults=(*drawn.faults, "pause leader"),
            clock_skew=0.0,
            wall_skew=0.0 if old_format else min(drawn.wall_skew, 0.1),
            wrong_clock=0.0 if old_format else drawn.wrong_clock,
            think_seconds=max(drawn.think_seconds, 0.1),
            watchers=0,
            readers=0,
        )
        super().__init__(seed, Plan(seconds=4.0, quiet_seconds=6.0, watchers=0) if calm else plan)
        self.old_format = old_format
        self.model, self.store = Model(self), WatchedStore(self)
        self.keep_seconds = 1000 if calm else rng.choice((6, 1000))
        self.config = Config(
            backup_to="memory",
            backup_lag=LAG_SECONDS,
            backup_every=rng.choice((2.0, 5.0, 1000.0)),
            backup_keep=f"{self.keep_seconds}s",
        )
        self.unanswered = 0.0 if calm else rng.choice((0.0, 0.1))
        self.jump_ns = 0
        self.violations: list[str] = []
        self.foreign: dict[str, bytes] = {}
        if not calm:
            kinds = [each for each in TROUBLES if rng.random() < 0.4]
            kinds = [each for each in kinds if not (old_format and each == "jump")]
            for _ in range(rng.choice((1, 2, 4)) if kinds else 0):
                when = rng.uniform(2.0, self.plan.seconds - 1.0)
                self.scheduler.at(when, getattr(self, f"_{rng.choice(kinds)}"))
            if rng.random() < 0.3 and not old_format:
                self.foreign = other_cluster()
                self.store.objects.update(self.foreign)

    @property
    def now_ns(self) -> int:
        return right_time(self.scheduler.now)

    @property
    def slack_ns(self) -> int:
        """How wrong a clock may be without being noticed."""
        wrong = COMPARING_NS if self.plan.wrong_clock else 0
        return wrong + int(2 * self.plan.wall_skew * SECOND) + SECOND // 1000

    def catalog(self) -> Catalog:
        """Of this cluster's objects."""
        own = ((p, len(data)) for p, data in self.store.objects.items() if p not in self.foreign)
        return Catalog(own, self.now_ns)

    # Troubles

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

    def _jump(self) -> None:
        jump_ns = self._troubles.choice((30, -1)) * int(DAY_SECONDS) * SECOND
        self._for_a_while("clock jump", self, "jump_ns", jump_ns, 0)

    def _victims(self, what: str, count: int | None = 1) -> list[str]:
        paths = sorted(set(self.store.objects) - set(self.foreign))
        found = self._troubles.sample(paths, min(len(paths), count or len(paths)))
        self.note("the archive: %s %s", what, found)
        self.count(f"archive {what}")
        return found

    def _lose(self, count: int | None = 1) -> None:
        for path in self._victims("loses", count):
            del self.store.objects[path]

    def _lose_all(self) -> None:
        self._lose(None)

    def _damage(self) -> None:
        for path in self._victims("damages"):
            self.store.damage(path)

    # The checks

    def _calm_down(self) -> None:
        self.store.failure = None
        self._check_moments()
        super()._calm_down()

    def _check(self) -> None:
        super()._check()
        if self.violations:
            raise Violation(self.violations[0])
        if self.foreign.keys() - self.store.objects.keys():
            raise Violation("objects of the other cluster were removed")
        self._check_newest(Archive(self.store, time_ns=lambda: self.now_ns))
        self._check_moments()

    def _check_moments(self) -> None:
        archive = Archive(self.store, time_ns=lambda: self.now_ns)
        for lineage in survey(archive, self.catalog())[0].lineages():
            listing = [(str(name), size) for line in lineage for name, size in line.objects]
            promised = [each for line in lineage for each in line.stretches() if not each.gap]
            catalog = Catalog(listing, self.now_ns)
            self._check_revisions(archive, catalog, promised)
            self._check_times(archive, catalog, promised)

    def _restore(self, archive: Archive, catalog: Catalog, moment: Moment) -> Version | None:
        """The restored state, whose keys are those of its revision; None if it is refused."""
        directory = self.directory / "restored"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        try:
            revision = rebuild_moment(archive, catalog, moment, directory).revision
        except ArchiveError as error:
            self.note("%s is refused: %s", moment, error)
            self.count("restore refused")
            return None
        self.count("restored")
        pairs, access = read_store(directory)
        if pairs != list(self.checks.truth.state(revision)):
            raise Violation(f"{moment} has other keys than revision {revision} had")
        if access not in [each.access for each in self.model.with_revision(revision)]:
            raise Violation(f"{moment} has {access}, which revision {revision} never had")
        return Version(revision, access, 0, 0)

    def _check_newest(self, archive: Archive) -> None:
        """The archive has recovered, and no cluster is taken for another."""
        recent = self.model.during(self.now_ns - int(SETTLE_SECONDS * SECOND), self.now_ns)
        own = self.catalog()
        moments = [Moment(history=each[-1].history.short) for each in own.lineages()]
        found = [self._restore(archive, own, each) for each in moments]
        guessed = self._restore(archive, archive.catalog(), Moment())
        if not any(_among(each, recent) for each in found) or (
            guessed and not _among(guessed, recent)
        ):
            raise Violation(f"the newest restore is {guessed or found}, not {recent[0]} or later")
        if len(moments) > 1 and not (self.plan.disaster or self.old_format):
            raise Violation("the cluster has several histories")

    def _check_revisions(self, archive: Archive, catalog: Catalog, promised: list[Stretch]) -> None:
        everything = range(1, self.checks.truth.revision + 1)
        for revision in self._troubles.sample(everything, min(MOMENTS, len(everything))):
            found = self._restore(archive, catalog, Moment(revision=revision))
            exact = revision not in _revisions([e for e in promised if e.history.format == 1])
            _check_promise(revision, found, revision in _revisions(promised), exact=exact)
            # Where the archive goes on, it is the last state with that revision.
            goes_on = any(each.first <= revision < each.last for each in promised)
            allowed = self.model.with_revision(revision)
            if found and not _among(found, allowed[-1:] if goes_on and exact else allowed):
                raise Violation(f"revision {revision} gives {found}, not {allowed[-1]}")

    def _check_times(self, archive: Archive, catalog: Catalog, promised: list[Stretch]) -> None:
        for _ in range(MOMENTS):
            at = right_time(self._troubles.uniform(1.0, min(self.scheduler.now, 15.0)))
            found = self._restore(archive, catalog, Moment(at=at))
            exact = not any(each.covers(at) and each.history.format == 1 for each in promised)
            _check_promise(at, found, any(e.dated and e.covers(at) for e in promised), exact=exact)
            since, until = at - self.slack_ns, at + self.slack_ns
            # After a crash, and in format 1, the times of keys are known to a second.
            coarse = self.model.during(since - SECOND, until)
            fine = self.model.during(since, until) if exact else coarse
            if found and not (_among(found, coarse) and found.access in [e.access for e in fine]):
                raise Violation(f"time {at} gives {found}, not one of {fine}")


def _check_promise(moment: int, found: Version | None, listed: bool, *, exact: bool) -> None:
    # Whether format 1 knows the users of a moment shows only when its objects are read.
    if listed != bool(found) and (found or exact):
        raise Violation(f"moment {moment}: listed is {listed}, but the restore gives {found}")


def _among(found: Version | None, versions: Sequence[Version]) -> bool:
    return found is not None and found[:2] in [each[:2] for each in versions]


def _revisions(stretches: Sequence[Stretch]) -> set[int]:
    return {r for each in stretches if not each.gap for r in range(each.first, each.last + 1)}


@contextmanager
def archiving(*, old_format: bool = False) -> Iterator[None]:
    """Have the members of new worlds archive; in format 1, as below feature level 2."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(worlds, "Process", ArchivingProcess)
        for module in (archiver, archive_tip, archive_writer) if old_format else ():
            patch.setattr(module, "history_of", lambda node: History(node.cluster_id, 0, 1))
        yield


@cache
def other_cluster() -> dict[str, bytes]:
    """The objects of a cluster with the same ID that ran at the same time."""
    world = ArchiveWorld(-1, calm=True)
    run_world(world)
    return world.store.objects


def run_archive(seed: int, *, old_format: bool = False) -> ArchiveWorld:
    """Run a seed. Raises `SeedFailed`."""
    with archiving(old_format=old_format):
        world = ArchiveWorld(seed, old_format=old_format)
        run_world(world)
    return world
