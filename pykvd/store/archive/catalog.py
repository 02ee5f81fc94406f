"""Groups the histories of an archive by cluster, and chooses the one to restore.

A restored cluster begins a new history, which names the one that it replaces. Such histories are a
*lineage*. A restore chooses by itself only within one lineage.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from copy import copy
from itertools import groupby, pairwise

from pykvd.store.archive import FORMAT, ArchiveError, RefusedError, format_1
from pykvd.store.archive.format_1 import HistoryOfFormat1
from pykvd.store.archive.history import Archived, Lineage, RestorableHistory, RestorePlan, Stretch
from pykvd.store.archive.names import History, Name, show_time
from pykvd.store.archive.stores import UNREADABLE
from pykvd.store.archive.timestamps import Period, periods_of, trusted

#: Histories without a proven link may overlap by this much: members' clocks differ, and a leader
#: that was replaced may archive for a moment longer.
OVERLAP_NS = 300 * 10**9


class Catalog:
    """All histories of an archive, shown in the order of their last labels."""

    def __init__(self, listing: Iterable[tuple[str, int]], now_ns: int) -> None:
        """`listing` has paths and sizes; other files than objects of an archive are ignored."""
        objects: dict[History, list[Archived]] = {}
        self.now_ns = now_ns
        #: The highest format of any object; objects of unknown formats are not in `histories`.
        self.format = FORMAT
        #: Directories of histories that this user may not read.
        self.unreadable: list[str] = []
        for path, size in listing:
            if name := Name.parse(path):
                objects.setdefault(name.history, []).append(Archived(name, size))
            elif history_id := History.parse(path.rpartition("/")[0]):
                self.format = max(self.format, history_id.format)
                self.unreadable += [str(history_id)] if size == UNREADABLE else []
        histories = (_history(each) for each in objects.values())
        self.histories = sorted(histories, key=lambda each: (each.newest.until, each.id.number))

    def _with(self, histories: Iterable[RestorableHistory]) -> "Catalog":
        chosen = copy(self)
        chosen.histories = list(histories)
        return chosen

    def without(self, bad: Container[Name]) -> "Catalog":
        """A catalog of what can be restored if these objects cannot be read."""
        return self._with(_history(each.objects, bad) for each in self.histories)

    def history(self, history_id: History) -> RestorableHistory | None:
        """The objects of a history, if it has any."""
        return next((each for each in self.histories if each.id == history_id), None)

    def only(self, text: str) -> "Catalog":
        """The histories whose directory, number or identity is `text`. Raises ArchiveError."""
        chosen = self._with(
            each
            for each in self.histories
            if text.lower() in (str(each.id), each.id.short, each.id.identity)
        )
        if not chosen.histories:
            known = ", ".join(each.id.short for each in self.histories)
            raise ArchiveError(f"the archive has no history {text!r}; it has: {known or 'none'}")
        return chosen

    def lineage(self, history: RestorableHistory) -> list[RestorableHistory]:
        """A history and those that it has replaced, each after all that it has replaced itself."""
        found: list[RestorableHistory] = []
        seen = {history.id}

        def add(later: RestorableHistory) -> None:
            for each in sorted(self.histories, key=lambda each: each.oldest.last):
                if each.id not in seen and replaces(later, each, self.now_ns):
                    seen.add(each.id)
                    add(each)
            found.append(later)

        add(history)
        return found

    def lineages(self) -> list[list[RestorableHistory]]:
        """The lineage of each history that no other has replaced."""
        histories, now_ns = self.histories, self.now_ns
        heads = [e for e in histories if not any(replaces(other, e, now_ns) for other in histories)]
        return [self.lineage(each) for each in heads]

    def stretches(self, *, past: bool = True) -> list[Stretch]:
        """What can be restored, with the gaps: a lineage at a time, in order.

        `past` includes the keys from before a lineage's oldest snapshot.
        """
        found: list[Stretch] = []
        listed: set[History] = set()
        for lineage in self.lineages():
            histories = [each for each in lineage if each.id not in listed]
            listed.update(each.id for each in histories)
            own = list(stretches_of(histories, periods_of(lineage, self.now_ns)))
            found += own[1:] if own[0].keys_only and not past else own
        return found

    def choose(self, cluster_id: int = 0) -> Lineage:
        """The only lineage, or the only one of a cluster. Raises ArchiveError."""
        lineages = self.lineages()
        if not lineages:
            raise ArchiveError("the archive holds no snapshot")
        own = [each for each in lineages if each[-1].id.cluster_id == cluster_id]
        if len(own or lineages) > 1:
            choices = " or ".join(_describe(each[-1]) for each in own or lineages)
            raise ArchiveError(
                f"the archive has the backups of several clusters: choose with --timeline {choices}"
            )
        return (own or lineages)[0]

    def plan(self, revision: int | None = None, cluster_id: int = 0) -> RestorePlan:
        """Plan the restore of a revision, or else of the newest state.

        `cluster_id` selects among several clusters. Raises ArchiveError.
        """
        lineage = self.choose(cluster_id)
        newest = lineage[-1].newest.last
        if plan := lineage[-1].plan_newest() if revision is None else _plan(lineage, revision):
            return plan
        if revision is not None:
            raise self.lacks(
                lineage,
                f"revision {revision}",
                revision,
                lambda each: each.first <= revision <= each.last,
            )
        reason = (
            f"the newest state, revision {newest}, cannot be restored: an object that it needs is "
            "missing or corrupt"
        )
        raise refusal(reason, lineage, newest)

    def restorable(self, lineage: Lineage) -> list[Stretch]:
        """The stretches of a lineage that are no gaps."""
        return [e for e in stretches_of(lineage, periods_of(lineage, self.now_ns)) if not e.gap]

    def lacks(
        self, lineage: Lineage, what: str, near: int, includes: Callable[[Stretch], bool]
    ) -> ArchiveError:
        """The error for a moment that is not in a lineage; it is close to revision `near`.

        `includes` tells whether the moment lies in a stretch.
        """
        others = [each for each in self.histories if each not in lineage]
        holders = [each for each in others if any(map(includes, self._alone(each)))]
        choices = " or ".join(map(_describe, holders or others))
        if holders:
            return ArchiveError(f"{what} is in another timeline: add --timeline {choices}")
        there = "; ".join(map(_span, self.restorable(lineage)[-3:]))
        if not there:
            return ArchiveError("the archive holds no snapshot that can be read")
        reason = f"the archive does not hold {what}; it has {there}"
        if others:
            reason += f"; its other moments need --timeline {choices}"
        return refusal(reason, lineage, near)

    def _alone(self, history: RestorableHistory) -> list[Stretch]:
        """The stretches of which --timeline restores at least the keys."""
        return [e for e in self._with([history]).stretches() if e.keys_only or not e.gap]


def nearest(lineage: Lineage, revision: int) -> int | None:
    """The revision closest to one that can be restored whole; None if there is none."""
    close = {history.closest(run, revision) for history in lineage for run in history.runs}
    for each in sorted(close, key=lambda each: (abs(each - revision), each)):
        if (plan := _plan(lineage, each)) and not plan.keys_only:
            return each
    return None


def refusal(reason: str, lineage: Lineage, near: int) -> RefusedError:
    """The error for a moment that cannot be restored, which is close to revision `near`."""
    found = nearest(lineage, near)
    if found is None:
        return RefusedError(f"{reason}; the archive holds no snapshot that can be read", None)
    return RefusedError(f"{reason}; the nearest that can be restored is --revision {found}", found)


def _history(objects: Sequence[Archived], bad: Container[Name] = ()) -> RestorableHistory:
    kind = RestorableHistory if objects[0].name.history.format > 1 else HistoryOfFormat1
    return kind(objects, bad)


def _plan(lineage: Lineage, revision: int) -> RestorePlan | None:
    plans: list[RestorePlan] = []
    for history in reversed(lineage):
        plan = history.plan_revision(revision)
        plans += [plan] if plan else []
        # This history covers the moment, so earlier ones, which diverged from it, do not count.
        if history.oldest.last < revision <= history.newest.last:
            break
    return next((each for each in plans if not each.keys_only), plans[-1] if plans else None)


def _span(stretch: Stretch) -> str:
    period = f"{show_time(stretch.since)} to {show_time(stretch.until)}"
    revisions = f"revisions {stretch.first} to {stretch.last}"
    return f"{period if stretch.dated else 'an unknown time'} ({revisions})"


def _describe(history: RestorableHistory) -> str:
    cluster, until = history.id.cluster_id, show_time(history.newest.until)
    return f"{history.id.short} (cluster {cluster:x}, revision {history.newest.last} at {until})"


def replaces(later: RestorableHistory, history: RestorableHistory, now_ns: int) -> bool:
    """Whether `later` replaced `history`, and `history` has not been written to since.

    A history of format 2 names its parent. Its snapshots also repeat the WRITER of the object with
    which the parent ended then, so that it shows without a clock whether the parent has gone on:
    then they are two clusters. Where that proof is missing, labels can only speak against a link,
    and a restore asks which history is meant.
    """
    if later is history:
        return False
    if later.id.format > 1 and later.parent == history.id.number:
        repeated = {each.name.writer for each in later.snapshots}
        if history.newest.writer in repeated or format_1.is_upgrade(later, history):
            return True
        went_on = any(each.name.writer in repeated for each in history.objects)
        return not (went_on or _overlap(later, history, 0, now_ns))
    return format_1.follows(later, history) and not _overlap(later, history, OVERLAP_NS, now_ns)


def _overlap(
    later: RestorableHistory, history: RestorableHistory, allowed: int, now_ns: int
) -> bool:
    """Whether trusted labels say that `history` was written after `later` began."""
    if history.newest.until <= later.oldest.until + allowed:
        return False
    ends, begins = ([*filter(None, trusted([e], now_ns).values())] for e in (history, later))
    return bool(ends and begins) and ends[-1] > begins[0] + allowed


def stretches_of(histories: Lineage, periods: dict[Name, Period]) -> Iterator[Stretch]:
    """The spans of successive histories, with the gaps between and after them."""
    stretches: list[Stretch] = []
    for history in histories:
        own = list(_of_history(history, periods))
        if not history.plan_newest():
            oldest, newest = history.oldest, history.newest
            first, since = (own[-1].last, own[-1].until) if own else (0, periods[oldest].until)
            own.append(
                Stretch(
                    history.id,
                    first or oldest.first,
                    newest.last,
                    since,
                    periods[newest].until,
                    gap=True,
                )
            )
        if stretches and own[0].keys_only and own[0].first <= stretches[-1].last <= own[0].last:
            # The previous history restores these revisions fully, not only their keys.
            own[0] = own[0]._replace(first=stretches[-1].last, since=stretches[-1].until)
        stretches += own
    yield from stretches[:1]
    for before, after in pairwise(stretches):
        # Between two histories time passes, in which users may change, even if keys do not.
        is_seam = after.history != before.history and not (before.gap or after.gap)
        if after.first > before.last or (is_seam and after.since > before.until):
            yield Stretch(
                after.history,
                before.last,
                max(before.last, after.first - 1),
                before.until,
                after.since,
                gap=True,
            )
        yield after


def _of_history(history: RestorableHistory, periods: dict[Name, Period]) -> Iterator[Stretch]:
    """What one history can restore, whole or keys only, in order."""
    before: Stretch | None = None
    for run in history.runs:
        base = run[0].name
        if base.first < base.last or (before and base.first <= before.last):
            first, since = base.first, base.since or base.until
            if before and first <= before.last:
                first, since = before.last, before.until
            until = min(base.until, periods[base].since)
            yield Stretch(
                history.id, first, base.last, min(since, until), until, gap=True, keys_only=True
            )
        for dated, group in groupby(run, lambda each: periods[each.name].dated):
            names, sizes = zip(*group, strict=True)
            start, end = periods[names[0]], names[-1]
            snapshots = sum(map(history.is_base, names))
            before = Stretch(
                history.id,
                start.before.last,
                end.last,
                start.since,
                periods[end].until,
                sum(sizes),
                snapshots,
                dated=dated,
            )
            yield before
