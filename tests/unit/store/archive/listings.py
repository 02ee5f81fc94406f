"""Listings of an archive, made without the archive's contents."""

from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, ObjectKind, Timeline

S = 10**9
HOUR, DAY = 3600, 86400
ONE, TWO = Timeline(1, 1, 1), Timeline(1, 2, 1)
A, B = (Timeline(1, number, 2, f"{number:032x}") for number in (10, 11))
NOW = 1000 * DAY * S


def snapshot(
    last: int, at: int, first: int = -1, since: int = -1, timeline: Timeline = ONE
) -> Name:
    first, since = first if first > 0 else last, since if since >= 0 else at
    return placed(
        Name(timeline, ObjectKind.SNAPSHOT, first, last, since * S, at * S, 0, last), last
    )


def log(
    first: int, last: int, since: int, until: int, timeline: Timeline = ONE, writer: int = 0
) -> Name:
    return placed(
        Name(timeline, ObjectKind.LOG, first, last, since * S, until * S, 0, writer), first
    )


def placed(name: Name, start: int) -> Name:
    """In format 2, with indexes that equal the revisions."""
    return name._replace(start=start, end=name.last) if name.timeline.format > 1 else name


def catalog(*names: Name) -> Catalog:
    return Catalog(((str(each), 10) for each in names), NOW)


def hourly(count: int, timeline: Timeline = A, first: int = 0) -> list[Name]:
    return [
        snapshot(hour + 1, hour * HOUR, timeline=timeline) for hour in range(first, first + count)
    ]
