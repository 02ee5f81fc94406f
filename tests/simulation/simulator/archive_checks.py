"""Restores moments from a simulated archive, and judges the results and the refusals.

A result is the cluster's state at that moment. A revision or the newest state is refused only if
an object that it needs is lost or damaged, and each refusal names a revision that works. While all
clocks are right, the same holds for a time (docs/adr/0019-dating-archives.md).

For a time there are two cases that no archive can show, which are counted: a wrong clock showed
that time and no right label claims it; or the time lies between a right label and a wrong one, and
no process that saw the clock jump has left a word of it.
"""

from __future__ import annotations

import re
import shutil
from itertools import pairwise
from typing import TYPE_CHECKING

from pykvd.backup.restore_point import Moment, Restored, rebuild_moment
from pykvd.backup.verifying import survey
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.objects import Archive, read_log
from pykvd.store.mvcc.revision_times import TOLERANCE_NS
from tests.harness.excuses import skips
from tests.simulation.simulator.archive_clocks import SECOND
from tests.simulation.simulator.archive_model import Access, Version, read_store
from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pykvd.store.archive.catalog import Catalog
    from pykvd.store.archive.timeline import Lineage, RestorableTimeline, Stretch
    from tests.simulation.simulator.archive_world import ArchiveWorld

SETTLE_SECONDS = 5.0
"""What is older than this at the end of the quiet time must be restorable."""
MOMENTS = 6
"""Revisions, and as many times, that are restored."""
EXCUSED = "restored by a clock that nothing contradicts"
_ADVICE = re.compile(r"--revision ([0-9]+)")


class Restores:
    """One visit of an operator, whose own clock is right: at once, or long after all labels."""

    def __init__(self, world: ArchiveWorld) -> None:
        self._world, self._model, self._store = world, world.model, world.store
        self._rng = world.rng_for(f"restores {world.scheduler.now}")
        self._now_ns = world.now_ns + self._rng.choice((0, 1000 * 86400 * SECOND))
        self._archive = Archive(world.store, world.keys, time_ns=lambda: self._now_ns)
        self._followed: set[tuple[int, str]] = set()

    def check_newest(self) -> None:
        """The archive has recovered, and no cluster is taken for another."""
        world = self._world
        recent = self._model.during(world.now_ns - int(SETTLE_SECONDS * SECOND), world.now_ns)
        own = world.catalog(self._now_ns)
        moments = [Moment(timeline=each[-1].id.short) for each in own.lineages()]
        found = [self._restore(own, each) for each in moments]
        guessed = self._restore(self._archive.catalog(), Moment())
        if not any(_among(each, recent) for each in found) or (
            guessed and not _among(guessed, recent)
        ):
            raise Violation(f"the newest restore is {guessed or found}, not {recent[0]} or later")
        if len(moments) > 1 and not world.plan.disaster:
            raise Violation("the cluster has several histories")

    def check_moments(self) -> None:
        """Restore the newest state, some revisions and some times of each lineage."""
        surveyed = survey(self._archive, self._world.catalog(self._now_ns))[0]
        for lineage in surveyed.lineages():
            names = {name for timeline in lineage for name, _ in timeline.objects}
            catalog, promised = (
                self._world.catalog(self._now_ns).within(names),
                surveyed.restorable(lineage),
            )
            if len(catalog.lineages()) > 1:
                raise Violation("a lineage falls apart without the other histories")
            self._followed.clear()
            self._check_latest(catalog, lineage[-1])
            self._check_revisions(catalog, lineage, promised)
            self._check_times(catalog, lineage, promised)
            if not self._world.jumping.errors:
                self._check_covered_times(catalog, lineage)

    def _rebuild(
        self, catalog: Catalog, moment: Moment, *, whole: bool = True
    ) -> tuple[Restored, Access]:
        """Restore, and check that the keys are those of the revision. Raises ArchiveError."""
        directory = self._world.directory / "restored"
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir()
        done = rebuild_moment(self._archive, catalog, moment, directory, whole=whole)
        pairs, access = read_store(directory)
        if pairs != list(self._world.checks.truth.state(done.revision)):
            raise Violation(f"{moment} has other keys than revision {done.revision} had")
        return done, access

    def _restore(self, catalog: Catalog, moment: Moment, hops: int = 0) -> Version | None:
        """The restored state, whose keys are those of its revision; None if it is refused."""
        world = self._world
        try:
            done, access = self._rebuild(catalog, moment)
        except ArchiveError as error:
            world.note("%s is refused: %s", moment, error)
            world.count("restore refused")
            self._follow(catalog, moment, str(error), hops)
            return None
        world.count("restored")
        if access not in [each.access for each in self._model.with_revision(done.revision)]:
            raise Violation(f"{moment} has {access}, which revision {done.revision} never had")
        if not done.label_ns:
            raise Violation(f"{moment} has no label")
        return Version(done.revision, access, 0, 0)

    def _follow(self, catalog: Catalog, moment: Moment, error: str, hops: int) -> None:
        """Do what a refusal says. Only one that has met no damage may advise a damaged object."""
        if "choose with --timeline" in error or "no snapshot" in error:
            return
        advice = _ADVICE.search(error)
        if not advice or hops > bool(self._store.damaged):
            raise Violation(f"the refusal of {moment} names nothing that works: {error}")
        if (named := (int(advice[1]), moment.timeline)) not in self._followed or hops:
            self._followed.add(named)
            hops += 2 if "; without it, " in error else 1
            self._restore(catalog, Moment(named[0], timeline=moment.timeline), hops)

    def _reach(self, timeline: RestorableTimeline) -> list[tuple[Name, Name]]:
        """Each whole snapshot, and the last object to which whole logs lead from it."""
        damaged = self._store.damaged
        names = [each.name for each in timeline.objects]
        found = []
        for base in (e.name for e in timeline.snapshots if str(e.name) not in damaged):
            end = base
            for name in names[names.index(base) :]:
                is_whole = name.kind is ObjectKind.SNAPSHOT or str(name) not in damaged
                end = name if is_whole and name.span[0] <= end.span[1] else end
            found.append((base, end))
        return found

    def _whole_revisions(self, lineage: Lineage) -> set[int]:
        """Those whose objects are whole."""
        reached = (pair for timeline in lineage for pair in self._reach(timeline))
        return {each for base, end in reached for each in range(base.last, end.last + 1)}

    def _check_latest(self, catalog: Catalog, timeline: RestorableTimeline) -> None:
        found = self._restore(catalog, Moment())
        if found and found.revision != timeline.newest.last:
            raise Violation(f"the newest state is {found}, not revision {timeline.newest.last}")
        if not found and any(end == timeline.newest for _, end in self._reach(timeline)):
            raise Violation("the newest state is refused, although its objects are whole")

    def _check_revisions(self, catalog: Catalog, lineage: Lineage, promised: list[Stretch]) -> None:
        everything = range(1, self._world.checks.truth.revision + 1)
        whole = self._whole_revisions(lineage)
        for revision in self._rng.sample(everything, min(MOMENTS, len(everything))):
            found = self._restore(catalog, Moment(revision=revision))
            if not found and revision in whole:
                raise Violation(f"revision {revision} is refused, although its objects are whole")
            _check_promise(revision, found, revision in revisions(promised), exact=True)
            # Where the archive goes on, it is the last state with that revision.
            goes_on = any(each.first <= revision < each.last for each in promised)
            allowed = self._model.with_revision(revision)
            if found and not _among(found, allowed[-1:] if goes_on else allowed):
                raise Violation(f"revision {revision} gives {found}, not {allowed[-1]}")

    def _check_times(self, catalog: Catalog, lineage: Lineage, promised: list[Stretch]) -> None:
        world, rng = self._world, self._rng
        errors = sorted(world.jumping.errors)
        labels = [each.name.until for timeline in lineage for each in timeline.objects]
        by_names = catalog.stretches() if self._store.damaged else []
        for _ in range(MOMENTS):
            at = right_time(rng.uniform(0.0, min(world.scheduler.now, world.plan.seconds + 3)))
            if rng.random() < 0.6:
                at = rng.choice(labels) - rng.choice((0, rng.randrange(2 * SECOND), SECOND // 3))
            elif errors and rng.random() < 0.3:
                at += rng.choice(errors)
            found = self._restore(catalog, Moment(at=at))
            listed = any(e.dated and e.covers(at) for e in promised) and at <= self._now_ns
            # The name of a damaged object, or of one that needs it, dates a state that another
            # object may have too.
            named = any(each.dated and each.covers(at) for each in by_names)
            listed |= bool(found) and (named or any(_spans(e, at) for e in self._store.damaged))
            # Names do not show every wrong label of a single write.
            _check_promise(at, found, listed, exact=not errors)
            if found and not self._was_at(found, at, world.slack_ns, exact=True):
                if not self._is_unknowable(found, at, lineage):
                    raise Violation(f"time {at} gives {found}, not {self._model.during(at, at)}")
                world.count(EXCUSED)
                skips(world.counts, "restores by time", excused=True)
            elif found:
                world.count("restored by time")
                skips(world.counts, "restores by time", excused=False)
            else:
                world.count("refused by time")

    def _covered(self, base: Name, end: Name) -> range:
        """The times from a snapshot to a later object; true times count if labels claim less."""
        slack_ns = self._world.slack_ns
        since = min(base.until, self._store.written[str(base)].time_ns)
        until = max(end.until, self._model.with_revision(end.last)[0].proposed - SECOND)
        return range(since + slack_ns, min(until - slack_ns, self._now_ns))

    def _check_covered_times(self, catalog: Catalog, lineage: Lineage) -> None:
        """With right clocks, a time between any two objects restores if whole ones lead there."""
        for timeline in lineage:
            covered = [self._covered(*each) for each in self._reach(timeline)]
            edges = {edge for each in covered for edge in (each.start, each.stop)}
            edges |= {name.until for name, _ in timeline.objects}
            for since, until in pairwise(sorted(edges)):
                at = self._rng.randrange(since, until)
                if not any(at in each for each in covered):
                    continue
                if any(at in each for each in self._undatable(timeline)):
                    self._world.count("covered time that its writer could not date")
                else:
                    self._must_restore(catalog, at)

    def _undatable(self, timeline: RestorableTimeline) -> Iterator[range]:
        """The times around marks that right clocks allow.

        A commit, or the last write before a lost majority, is as old as by a slow clock; or a
        compaction has dropped the times of changes that a restarted leader had yet to archive.
        """
        late = TOLERANCE_NS - SECOND
        slow = [e.revision for e in self._model.versions if 0 < e.proposed < e.applied - late]
        names = [each.name for each in timeline.objects]
        for position, name in enumerate(names):
            is_old = self._store.written[str(name)].error_ns < -late
            is_old |= any(name.first <= each <= name.last for each in slow)
            if not name.since and (is_old or self._lost_times(name)):
                first = sum(each.span[1] < name.span[0] for each in names)
                labels = [each.until for each in names[max(first - 1, 0) : position + 2]]
                # An old label also disputes the period in which it lies, back to that one's start.
                if name.until == min(labels):
                    earlier = (each.until for each in names[:position] if each.until <= name.until)
                    labels.append(max(earlier, default=name.until))
                yield range(min(labels), max(labels) + 1)

    def _lost_times(self, name: Name) -> bool:
        if name.kind is not ObjectKind.LOG or str(name) in self._store.damaged:
            return False
        is_compacted = self._world.checks.truth.compacted > name.first
        return is_compacted and 0 in read_log(self._archive, name).steps[1:2]

    def _must_restore(self, catalog: Catalog, at: int) -> None:
        try:
            done, access = self._rebuild(catalog, Moment(at=at), whole=True)
        except ArchiveError as error:
            raise Violation(f"time {at} is refused, although it is covered: {error}") from None
        found = Version(done.revision, access, 0, 0)
        self._world.count("covered time")
        if not self._was_at(found, at, self._world.slack_ns, exact=True):
            raise Violation(f"time {at} gives {found}, not {self._model.during(at, at)}")

    def _was_at(self, found: Version, at: int, slack_ns: int, *, exact: bool) -> bool:
        since, until = at - slack_ns, at + slack_ns
        # After a crash, the times of keys are known to a second.
        coarse = self._model.during(since - SECOND, until)
        fine = self._model.during(since, until) if exact else coarse
        return _among(found, coarse) and found.access in [each.access for each in fine]

    def _is_unknowable(self, found: Version, at: int, lineage: Lineage) -> bool:
        world, store = self._world, self._store
        around = [
            (store.written[str(one)], store.written[str(other)])
            for timeline in lineage
            for run in timeline.runs
            for (one, _), (other, _) in pairwise(run)
            if one.until <= at <= other.until
        ]
        if any(one.is_right and other.is_right for one, other in around):
            return False
        slack_ns = world.slack_ns + SECOND // 10
        if any(self._was_at(found, at - e, slack_ns, exact=False) for e in world.jumping.errors):
            return True
        # A clock was set forward unseen: the times that it skipped give the state at the jump.
        return any(
            other.error_ns - one.error_ns > TOLERANCE_NS
            and (one.life != other.life or store.has_lost)
            and one.revision <= found.revision <= other.revision
            for one, other in around
        )


def _spans(path: str, time_ns: int) -> bool:
    name = Name.parse(path)
    return name.since <= time_ns <= name.until


def _check_promise(moment: int, found: Version | None, listed: bool, *, exact: bool) -> None:
    if listed != bool(found) and (found or exact):
        raise Violation(f"moment {moment}: listed is {listed}, but the restore gives {found}")


def _among(found: Version | None, versions: Sequence[Version]) -> bool:
    return found is not None and found[:2] in [each[:2] for each in versions]


def revisions(stretches: Sequence[Stretch]) -> set[int]:
    """The revisions that stretches promise."""
    return {r for each in stretches if not each.gap for r in range(each.first, each.last + 1)}
