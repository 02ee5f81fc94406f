"""Groups the timelines of an archive by cluster, and chooses the one to restore.

A restored cluster begins a new timeline, which follows the old one (`succession`). Such timelines
are a *lineage*. A restore chooses by itself only within one lineage.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from copy import copy
from itertools import groupby, pairwise

from pykvd.store.archive import FORMAT, ArchiveError, RefusedError
from pykvd.store.archive.format_1 import TimelineOfFormat1
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import Name, Timeline, show_time
from pykvd.store.archive.stores import UNREADABLE
from pykvd.store.archive.succession import Succession
from pykvd.store.archive.timeline import Archived, Lineage, RestorableTimeline, RestorePlan, Stretch
from pykvd.store.archive.timestamps import Period, periods_of

Includes = Callable[[Stretch], bool]
"""Tells whether the moment to restore lies in a restorable range."""

_HOW_TO_RETIRE = (
    "; if a store is permanently gone, and you need no write that only it has, end this question "
    "with `pykvctl backup retire URL --timeline GONE --successor KEPT`"
)


class Catalog:
    """The listing of a backup archive, grouped into timelines (series of one store's backups).

    The timelines are in the order of their last timestamps.
    """

    def __init__(self, listing: Iterable[tuple[str, int]], now_ns: int) -> None:
        """Parse a listing of paths and sizes, ignoring files that are no part of an archive."""
        objects: dict[Timeline, list[Archived]] = {}
        self.now_ns = now_ns
        #: The highest format of any object; objects of unknown formats are not in `timelines`.
        self.format = FORMAT
        #: Directories of timelines that this user may not read.
        self.unreadable: list[str] = []
        #: The links (recorded facts about two timelines, such as a restore) by the paths of their
        #: files. Most links have two files, one in each timeline's directory.
        self.link_files: dict[str, Link] = {}
        for path, size in listing:
            if name := Name.parse(path):
                objects.setdefault(name.timeline, []).append(Archived(name, size))
            elif link := Link.parse(path):
                self.link_files[path] = link
            elif timeline_id := Timeline.parse(path.rpartition("/")[0]):
                self.format = max(self.format, timeline_id.format)
                if size == UNREADABLE:
                    self.unreadable.append(str(timeline_id))
        self.links = set(self.link_files.values())
        timelines = (_timeline(each) for each in objects.values())
        self.timelines = sorted(timelines, key=lambda each: (each.newest.until, each.id.number))
        self.succession = Succession(self.timelines, self.links, now_ns)
        #: All timelines, including those that `only` has left out, for error messages.
        self._all = self.timelines

    def _with(self, timelines: Iterable[RestorableTimeline]) -> "Catalog":
        chosen = copy(self)
        chosen.timelines = list(timelines)
        chosen.succession = Succession(chosen.timelines, self.links, self.now_ns)
        return chosen

    def without(self, bad: Container[Name]) -> "Catalog":
        """Return a catalog of what can be restored if the `bad` objects cannot be read."""
        return self._whole(_timeline(each.objects, bad) for each in self.timelines)

    def within(self, names: Container[Name]) -> "Catalog":
        """Return a catalog that has only the objects in `names`."""
        kept = ([e for e in each.objects if e.name in names] for each in self.timelines)
        return self._whole(map(_timeline, filter(None, kept)))

    def with_end(self, timeline_id: Timeline, revision: int, end: "Catalog") -> "Catalog":
        """Return a copy of the catalog with one timeline updated from the newer listing `end`.

        The timeline's objects from `revision` on are replaced.
        """
        old = self.timeline(timeline_id)
        new = end.timeline(timeline_id)
        objects = [each for each in old.objects if each.name.last < revision] if old else []
        objects += new.objects if new else []
        others = [each for each in self.timelines if each is not old]
        later = copy(self)
        later.links = self.links | end.links
        later.now_ns = end.now_ns
        return later._whole([*others, _timeline(objects)] if objects else others)

    def _whole(self, timelines: Iterable[RestorableTimeline]) -> "Catalog":
        catalog = self._with(timelines)
        catalog._all = catalog.timelines
        return catalog

    def timeline(self, timeline_id: Timeline) -> RestorableTimeline | None:
        """Return the timeline with this id, or None if it has no objects."""
        return next((each for each in self.timelines if each.id == timeline_id), None)

    def only(self, text: str) -> "Catalog":
        """Return a catalog of the timelines whose directory, number or identity is `text`.

        Raises ArchiveError if there are none.
        """
        chosen = self._with(
            each
            for each in self.timelines
            if text.lower() in (str(each.id), each.id.short, each.id.identity)
        )
        if not chosen.timelines:
            known = ", ".join(each.id.short for each in self.timelines)
            raise ArchiveError(f"the archive has no timeline {text!r}; it has: {known or 'none'}")
        return chosen

    def lineage(self, timeline: RestorableTimeline) -> list[RestorableTimeline]:
        """Return a timeline and all timelines that it descends from, the oldest first."""
        return self.succession.lineage(timeline)

    def lineages(self) -> list[list[RestorableTimeline]]:
        """Return, for each timeline without a successor, that timeline and its ancestors."""
        return [self.lineage(each) for each in self.succession.heads()]

    def stretches(self, *, past: bool = True) -> list[Stretch]:
        """Return the archive's restorable ranges of revisions, and the gaps between them.

        They are ordered lineage by lineage.

        `past` includes the keys from before a store's oldest snapshot.
        """
        found: list[Stretch] = []
        listed: set[Timeline] = set()
        for lineage in self.lineages():
            timelines = [each for each in lineage if each.id not in listed]
            listed.update(each.id for each in timelines)
            own = list(stretches_of(timelines, periods_of(lineage, self.now_ns)))
            for before, each in zip([None, *own], own, strict=False):
                is_first = not (before and is_one_store(before.timeline, each.timeline))
                if past or not (is_first and each.keys_only):
                    found.append(each)
        return found

    def choose(self, cluster_id: int = 0, includes: Includes | None = None) -> Lineage:
        """Choose the timeline to restore, with its ancestors; `cluster_id` narrows the choice.

        The choice is the only current timeline, or the only one of that cluster.

        Without `includes` the newest state is wanted. Raises ArchiveError if the choice is unclear.
        """
        heads = self.succession.current()
        if not heads:
            raise ArchiveError("the archive holds no snapshot")
        if own := [each for each in heads if each.id.cluster_id == cluster_id]:
            lost = [e for each in own for e in self.succession.lost(each) if e not in own]
            heads = [e for e in lost if not includes or self._holders(includes, self.lineage(e))]
            heads += own
        if len(heads) > 1:
            lost = [e for each in heads for e in self.succession.lost(each)]
            heads = [*dict.fromkeys(heads + lost)]
            choices = self._holders(includes, self._all) if includes else ""
            raise ArchiveError(
                "the archive has the backups of several clusters: choose with --timeline "
                + (choices or " or ".join(map(self.describe, heads)))
                + ("" if includes else _HOW_TO_RETIRE)
            )
        return self.lineage(heads[0])

    def plan(self, revision: int | None = None, cluster_id: int = 0) -> RestorePlan:
        """Plan the restore of a revision, or else of the newest state.

        `cluster_id` selects among several clusters. Raises ArchiveError.
        """
        lineage = self.choose(cluster_id, None if revision is None else has_revision(revision))
        newest = lineage[-1].newest.last
        if plan := lineage[-1].plan_newest() if revision is None else _plan(lineage, revision):
            return plan
        if revision is not None:
            raise self.lacks(lineage, f"revision {revision}", revision, has_revision(revision))
        reason = (
            f"the newest state, revision {newest}, cannot be restored: an object that it needs is "
            "missing or corrupt"
        )
        raise refusal(reason, lineage, newest)

    def restorable(self, lineage: Lineage) -> list[Stretch]:
        """Return the ranges of revisions that a timeline and its ancestors can restore."""
        return [e for e in stretches_of(lineage, periods_of(lineage, self.now_ns)) if not e.gap]

    def lacks(self, lineage: Lineage, what: str, near: int, includes: Includes) -> ArchiveError:
        """Build the error for a revision or time that the chosen timelines cannot restore.

        `near` is a revision close to the wanted moment.
        """
        inside = set(lineage)
        others = [each for each in self._all if each not in inside]
        if choices := self._holders(includes, others):
            return ArchiveError(f"{what} is in another timeline: add --timeline {choices}")
        there = "; ".join(map(_span, self.restorable(lineage)[-3:]))
        if not there:
            return ArchiveError("the archive holds no snapshot that can be read")
        reason = f"the archive does not hold {what}; it has {there}"
        if choices := self._holders(includes, lineage[:-1]):
            reason = f"{what} is in an earlier timeline: add --timeline {choices}"
        elif others:
            choices = " or ".join(map(self.describe, others))
            reason += f"; its other moments need --timeline {choices}"
        return refusal(reason, lineage, near)

    def retired_with(self, lineage: Lineage, includes: Includes) -> str:
        """Describe the timelines that `lineage` replaced and that fully hold the wanted state."""
        retired: dict[RestorableTimeline, None] = {}
        for timeline in reversed(lineage):
            # Skip a timeline that is already in `retired`: the older timelines that it has replaced
            # were added together with it.
            if timeline not in retired:
                retired |= dict.fromkeys(self.succession.prunable(timeline))
        inside = set(lineage)
        outside = (each for each in retired if each not in inside)
        beside = {e: None for each in outside for e in self.lineage(each) if e not in inside}
        return self._holders(lambda each: includes(each) and not each.gap, [*beside])

    def _holders(self, includes: Includes, timelines: Lineage) -> str:
        """Describe the timelines that hold the wanted revision or time; empty if none does."""
        found = {each: [*filter(includes, self._alone(each))] for each in timelines}
        whole = [each for each in timelines if not all(e.keys_only for e in found[each])]
        rest = [each for each in timelines if found[each] and each not in whole]
        partly = (self.describe(each, "keys only, ") for each in rest)
        return " or ".join([*map(self.describe, whole), *partly])

    def describe(self, timeline: RestorableTimeline, remark: str = "") -> str:
        """A timeline's number, last revision, time span and origin."""
        since = show_time(timeline.oldest.until)
        until = show_time(timeline.newest.until)
        origin = self.succession.origin(timeline)
        if self.succession.was_shared(timeline):
            origin += ", its last writes may be a clone's"
        return (
            f"{timeline.id.short} ({remark}cluster {timeline.id.cluster_id:x}, revision "
            f"{timeline.newest.last} at {until}) [since {since}, {origin}]"
        )

    def _alone(self, timeline: RestorableTimeline) -> list[Stretch]:
        """Return the revision ranges that one timeline restores by itself, fully or keys only.

        This is what a restore with --timeline gets.
        """
        stretches = stretches_of([timeline], periods_of([timeline], self.now_ns))
        return [e for e in stretches if e.keys_only or not e.gap]


def has_revision(revision: int) -> Includes:
    """Return a test for whether a restorable range includes `revision`."""
    return lambda each: each.first <= revision <= each.last


def has_time(time_ns: int) -> Includes:
    """Return a test for whether a restorable range is known to include the time `time_ns`."""
    return lambda each: each.dated and each.since <= time_ns <= each.until


def nearest(lineage: Lineage, revision: int) -> int | None:
    """Return the fully restorable revision closest to `revision`; None if there is none."""
    close = {timeline.closest(run, revision) for timeline in lineage for run in timeline.runs}
    for each in sorted(close, key=lambda each: (abs(each - revision), each)):
        if (plan := _plan(lineage, each)) and not plan.keys_only:
            return each
    return None


def refusal(reason: str, lineage: Lineage, near: int) -> RefusedError:
    """Build the error for an unrestorable revision or time; it advises a revision near `near`."""
    found = nearest(lineage, near)
    if found is None:
        return RefusedError(f"{reason}; the archive holds no snapshot that can be read", None)
    return RefusedError(f"{reason}; the nearest that can be restored is --revision {found}", found)


def _timeline(objects: Sequence[Archived], bad: Container[Name] = ()) -> RestorableTimeline:
    kind = RestorableTimeline if objects[0].name.timeline.format > 1 else TimelineOfFormat1
    return kind(objects, bad)


def _plan(lineage: Lineage, revision: int) -> RestorePlan | None:
    plans: list[RestorePlan] = []
    for timeline in reversed(lineage):
        plan = timeline.plan_revision(revision)
        if plan:
            plans.append(plan)
        # The wanted revision was made in this timeline. Stop here: if an earlier timeline has the
        # same revision number, that is from a history which has diverged.
        if timeline.oldest.last < revision <= timeline.newest.last:
            break
    return next((each for each in plans if not each.keys_only), plans[-1] if plans else None)


def _span(stretch: Stretch) -> str:
    period = f"{show_time(stretch.since)} to {show_time(stretch.until)}"
    revisions = f"revisions {stretch.first} to {stretch.last}"
    return f"{period if stretch.dated else 'an unknown time'} ({revisions})"


def stretches_of(timelines: Lineage, periods: dict[Name, Period]) -> Iterator[Stretch]:
    """Yield the revision ranges that successive timelines can restore, and those they cannot."""
    stretches: list[Stretch] = []
    for timeline in timelines:
        own = list(_of_timeline(timeline, periods))
        if not timeline.plan_newest():
            oldest = timeline.oldest
            newest = timeline.newest
            first, since = (own[-1].last, own[-1].until) if own else (0, periods[oldest].until)
            own.append(
                Stretch(
                    timeline.id,
                    first or oldest.first,
                    newest.last,
                    since,
                    periods[newest].until,
                    gap=True,
                )
            )
        if stretches and own[0].keys_only and own[0].first <= stretches[-1].last <= own[0].last:
            # This timeline's first revisions overlap the previous timeline, which can restore them
            # with users, roles and leases, not only keys. So list this timeline's range from where
            # the previous one ends.
            own[0] = own[0]._replace(first=stretches[-1].last, since=stretches[-1].until)
        stretches += own
    yield from stretches[:1]
    for before, after in pairwise(stretches):
        # Report the time between two timelines as not restorable even if no revision is missing,
        # because users and roles may have changed meanwhile without a new revision.
        is_seam = after.timeline != before.timeline and not (before.gap or after.gap)
        is_apart = after.first > before.last or (is_seam and after.since > before.until)
        if is_apart and is_one_store(before.timeline, after.timeline):
            yield Stretch(
                after.timeline,
                before.last,
                max(before.last, after.first - 1),
                before.until,
                after.since,
                gap=True,
            )
        yield after


def is_one_store(earlier: Timeline, later: Timeline) -> bool:
    """Return whether one store wrote both timelines, with no restore between them.

    The revisions that a restore skips are no gap, because nothing was written there.
    """
    return earlier == later or (earlier.format == 1 and earlier.cluster_id == later.cluster_id)


def _of_timeline(timeline: RestorableTimeline, periods: dict[Name, Period]) -> Iterator[Stretch]:
    """Yield the ranges that one timeline can restore, fully or keys only, in order."""
    before: Stretch | None = None
    for run in timeline.runs:
        base = run[0].name
        if base.first < base.last or (before and base.first <= before.last):
            first = base.first
            since = base.since or base.until
            if before and first <= before.last:
                first = before.last
                since = before.until
            until = min(base.until, periods[base].since)
            yield Stretch(
                timeline.id, first, base.last, min(since, until), until, gap=True, keys_only=True
            )
        for dated, group in groupby(run, lambda each: periods[each.name].dated):
            names, sizes = zip(*group, strict=True)
            start = periods[names[0]]
            end = names[-1]
            snapshots = sum(1 for name in names if timeline.is_base(name))
            before = Stretch(
                timeline.id,
                start.before.last,
                end.last,
                start.since,
                periods[end].until,
                sum(sizes),
                snapshots,
                dated=dated,
            )
            yield before
