"""Describes what a cluster's histories can restore, and the gaps, for `backup list`."""

from collections.abc import Iterator
from itertools import groupby, pairwise

from pykvd.store.archive.history import Lineage, RestorableHistory, Stretch
from pykvd.store.archive.names import Name
from pykvd.store.archive.timestamps import Period


def stretches_of(histories: Lineage, periods: dict[Name, Period]) -> Iterator[Stretch]:
    """The spans of successive histories, with the gaps between and after them."""
    stretches: list[Stretch] = []
    for history in histories:
        own = list(_of_history(history, periods))
        if not history.plan_newest():
            oldest, newest = history.oldest, history.newest
            first, since = (own[-1].last, own[-1].until) if own else (0, periods[oldest].until)
            span = (first or oldest.first, newest.last, since, periods[newest].until)
            own.append(Stretch(history.id, *span, gap=True))
        if stretches and own[0].keys_only and own[0].first <= stretches[-1].last <= own[0].last:
            # The previous history restores these revisions fully, not only their keys.
            own[0] = own[0]._replace(first=stretches[-1].last, since=stretches[-1].until)
        stretches += own
    yield from stretches[:1]
    for before, after in pairwise(stretches):
        # Between two histories time passes, in which users may change, even if keys do not.
        is_seam = after.history != before.history and not (before.gap or after.gap)
        if after.first > before.last or (is_seam and after.since > before.until):
            span = (before.last, max(before.last, after.first - 1), before.until, after.since)
            yield Stretch(after.history, *span, gap=True)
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
            span = (first, base.last, min(since, until), until)
            yield Stretch(history.id, *span, gap=True, keys_only=True)
        for dated, group in groupby(run, lambda each: periods[each.name].dated):
            names, sizes = zip(*group, strict=True)
            start, end = periods[names[0]], names[-1]
            span = (start.before.last, end.last, start.since, periods[end].until)
            snapshots = sum(map(history.is_base, names))
            before = Stretch(history.id, *span, sum(sizes), snapshots, dated=dated)
            yield before
