"""Describes what a cluster's histories can restore, and the gaps, for `backup list`."""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise

from pykvd.store.archive.history import RestorableHistory, Run, Stretch
from pykvd.store.archive.labels import Labels


def stretches_of(histories: Sequence[RestorableHistory], labels: Labels) -> Iterator[Stretch]:
    """The spans of successive histories, with the gaps between and after them."""
    stretches: list[Stretch] = []
    for history in histories:
        own = list(_of_history(history, labels))
        if not history.plan_newest():
            oldest, newest = history.oldest, history.newest
            first, since = (own[-1].last, own[-1].until) if own else (0, labels.shown(oldest))
            span = (first or oldest.first, newest.last, since, labels.shown(newest))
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


def _of_history(history: RestorableHistory, labels: Labels) -> Iterator[Stretch]:
    """What one history can restore, whole or keys only, in order."""
    before: Stretch | None = None
    for run in history.runs:
        base = run[0].name
        if base.first < base.last or (before and base.first <= before.last):
            first, since = base.first, base.since or base.until
            if before and first <= before.last:
                first, since = before.last, before.until
            span = (first, base.last, min(since, base.until), base.until)
            yield Stretch(history.id, *span, gap=True, keys_only=True)
        for before in _of_run(history, run, labels):
            yield before


def _of_run(history: RestorableHistory, run: Run, labels: Labels) -> Iterator[Stretch]:
    """Split a run into dated and undated spans."""
    start = run[0].name
    pairs = pairwise([run[0], *run])
    for dated, group in groupby(pairs, lambda two: bool(labels.period(two[0].name, two[1].name))):
        objects = [each for _, each in group]
        end = objects[-1].name
        yield Stretch(
            history.id,
            *(start.last, end.last, labels.shown(start), labels.shown(end)),
            size=sum(each.size for each in objects),
            snapshots=sum(history.is_base(each.name) for each in objects),
            dated=dated,
        )
        start = end
