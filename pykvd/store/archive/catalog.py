"""Groups the histories of an archive by cluster, and chooses the one to restore.

A restored cluster begins a new history, which names the one that it replaces. Such histories are a
*lineage*. A restore chooses by itself only within one lineage.
"""

from collections.abc import Container, Iterable, Iterator
from copy import copy
from itertools import pairwise

from pykvd.store.archive import FORMAT, ArchiveError
from pykvd.store.archive.history import Archived, Plan, RestorableHistory, Stretch
from pykvd.store.archive.names import History, Name, show_time
from pykvd.store.archive.stores import UNREADABLE

#: A restored cluster starts at the restored revision plus a multiple of this.
BUMP_REVISION = 1_000_000_000
#: Histories of format 1 that follow each other may overlap by this much: members' clocks differ,
#: and a leader that was replaced may archive for a moment longer.
OVERLAP_NS = 300 * 10**9


class Catalog:
    """All histories of an archive, in the order of their ends."""

    def __init__(self, listing: Iterable[tuple[str, int]], now_ns: int) -> None:
        """`listing` has paths and sizes; other files than objects of an archive are ignored."""
        objects: dict[History, list[Archived]] = {}
        self.now_ns = now_ns
        #: The highest format of any object; objects of unknown formats are not in `lines`.
        self.format = FORMAT
        #: Directories of histories that this user may not read.
        self.unreadable: list[str] = []
        for path, size in listing:
            if name := Name.parse(path):
                objects.setdefault(name.history, []).append(Archived(name, size))
            elif history := History.parse(path.rpartition("/")[0]):
                self.format = max(self.format, history.format)
                self.unreadable += [str(history)] if size == UNREADABLE else []
        lines = (RestorableHistory(each, now_ns) for each in objects.values())
        self.lines = sorted(lines, key=_age)

    def _with(self, lines: Iterable[RestorableHistory]) -> "Catalog":
        chosen = copy(self)
        chosen.lines = list(lines)
        return chosen

    def without(self, bad: Container[Name]) -> "Catalog":
        """A catalog of what can be restored if these objects cannot be read."""
        return self._with(RestorableHistory(each.objects, self.now_ns, bad) for each in self.lines)

    def line(self, history: History) -> RestorableHistory | None:
        """The objects of a history, if it has any."""
        return next((each for each in self.lines if each.history == history), None)

    def only(self, text: str) -> "Catalog":
        """The histories whose directory, number or identity is `text`. Raises ArchiveError."""
        chosen = self._with(
            each
            for each in self.lines
            if text.lower() in (str(each.history), each.history.short, each.history.identity)
        )
        if not chosen.lines:
            known = ", ".join(each.history.short for each in self.lines)
            raise ArchiveError(f"the archive has no history {text!r}; it has: {known or 'none'}")
        return chosen

    def lineage(self, line: RestorableHistory) -> list[RestorableHistory]:
        """A history and those that it has replaced, the oldest first."""
        found = [line]
        for each in reversed(self.lines):
            if any(_replaces(later, each) for later in found):
                found.append(each)
        return found[::-1]

    def lineages(self) -> list[list[RestorableHistory]]:
        """The lineage of each history that no other has replaced."""
        lines = self.lines
        heads = [each for each in lines if not any(_replaces(other, each) for other in lines)]
        return [self.lineage(each) for each in heads]

    def stretches(self, *, past: bool = True) -> list[Stretch]:
        """What can be restored, with the gaps: a lineage at a time, in order.

        `past` includes the keys from before a lineage's oldest snapshot.
        """
        found: list[Stretch] = []
        listed: set[History] = set()
        for lineage in self.lineages():
            lines = [each for each in lineage if each.history not in listed]
            listed.update(each.history for each in lines)
            own = list(_with_gaps(lines))
            found += own[1:] if own[0].keys_only and not past else own
        return found

    def plan(
        self, revision: int | None = None, time_ns: int | None = None, cluster_id: int = 0
    ) -> Plan:
        """Plan the restore of a revision or a time, or else of the newest state.

        `cluster_id` selects among several clusters. Raises ArchiveError.
        """
        lineage = self._only_lineage(cluster_id)
        if revision is None and time_ns is None:
            return _plan_newest(lineage[-1])
        plans: list[Plan] = []
        for line in reversed(lineage):
            if revision is not None:
                plan = line.plan_revision(revision)
                decides = line.objects[0].name.last < revision <= line.newest.last
            else:
                assert time_ns is not None
                plan, decides = line.plan_time(time_ns), line.begin <= time_ns
            plans += [plan] if plan else []
            # This history covers the moment, so earlier ones, which diverged from it, do not count.
            if decides:
                break
        if not plans:
            what = f"revision {revision}" if time_ns is None else show_time(time_ns)
            raise ArchiveError(_missing(lineage, what, time_ns))
        return next((each for each in plans if not each.keys_only), plans[-1])

    def _only_lineage(self, cluster_id: int) -> list[RestorableHistory]:
        lineages = self.lineages()
        if not lineages:
            raise ArchiveError("the archive holds no snapshot")
        own = [each for each in lineages if each[-1].history.cluster_id == cluster_id]
        if len(own or lineages) > 1:
            choices = " or ".join(_describe(each[-1]) for each in own or lineages)
            raise ArchiveError(
                f"the archive has the backups of several clusters: choose with --history {choices}"
            )
        return (own or lineages)[0]


def _age(line: RestorableHistory) -> tuple[int, int]:
    return line.until, line.history.number


def _replaces(later: RestorableHistory, line: RestorableHistory) -> bool:
    """Whether `later` replaced `line`, and `line` has not been written to since."""
    if _age(later) <= _age(line):
        return False
    if later.parent == line.history.number:
        return line.until <= later.begin
    if line.history.format > 1:
        return False
    # Format 1 has no identity: the later one must have continued or raised the revisions.
    ahead = later.objects[0].name.last - line.newest.last
    continued = ahead >= 0 and later.history.cluster_id == line.history.cluster_id
    restored = ahead >= BUMP_REVISION // 2 and later.history.format == 1
    return (continued or restored) and line.until <= later.begin + OVERLAP_NS


def _plan_newest(line: RestorableHistory) -> Plan:
    if plan := line.plan_newest():
        return plan
    if not line.runs:
        raise ArchiveError(f"history {line.history.short} has no snapshot that can be read")
    raise ArchiveError(
        f"the newest state, revision {line.newest.last}, cannot be restored: an object that it "
        f"needs is missing or corrupt; the newest that can is --revision "
        f"{line.runs[-1][-1].name.last}"
    )


def _describe(line: RestorableHistory) -> str:
    cluster, until = line.history.cluster_id, show_time(line.until)
    return f"{line.history.short} (cluster {cluster:x}, revision {line.newest.last} at {until})"


def _missing(lineage: list[RestorableHistory], what: str, time_ns: int | None) -> str:
    stretches = [each for line in lineage for each in line.stretches() if not each.gap]
    if not stretches:
        return "the archive holds no snapshot that can be read"
    if time_ns and any(each.covers(time_ns) and not each.dated for each in stretches):
        return f"a clock was wrong around {what}: name a revision instead"
    there = "; ".join(
        f"{show_time(each.since)} to {show_time(each.until)} (revisions {each.first} to "
        f"{each.last})"
        for each in stretches[-3:]
    )
    return f"the archive does not hold {what}; it has {there}"


def _with_gaps(lines: list[RestorableHistory]) -> Iterator[Stretch]:
    """The revision spans of successive histories, with the gaps between and after them."""
    stretches: list[Stretch] = []
    for line in lines:
        own = list(line.stretches())
        if not line.plan_newest():
            first, since = (own[-1].last, own[-1].until) if own else (0, line.begin)
            first = first or line.objects[0].name.first
            own.append(Stretch(line.history, first, line.newest.last, since, line.until, gap=True))
        if stretches and own[0].keys_only and own[0].first <= stretches[-1].last:
            # The previous history restores these revisions fully, not only their keys.
            past = own[0]._replace(first=stretches[-1].last, since=stretches[-1].until)
            own[:1] = [past] if past.first < past.last else []
        stretches += own
    yield from stretches[:1]
    for before, after in pairwise(stretches):
        if after.first > before.last:
            span = (before.last, after.first - 1, before.until, after.since)
            yield Stretch(after.history, *span, gap=True)
        yield after
