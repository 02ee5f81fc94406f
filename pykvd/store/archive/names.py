"""Names of archived objects, which describe their content.

    FORMAT-CLUSTER-NUMBER/LAST-KIND-FIRST-SINCE-UNTIL-CRC-WRITER-START-TERM.INDEX-PARENT-IDENTITY

The directory is a *timeline*: the states of one cluster with one identity, in the order of its Raft
log. An object leads from the state after entry START, where its predecessor ends, to the state
after entry INDEX. Times are only labels. WRITER is random, so that two members never write the same
object.

Names of format 1 end with WRITER, and only revisions and times order them.
"""

import re
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import NamedTuple

from pykvd.store.archive import FORMAT

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NS = 10**9
_TIMELINE = re.compile(r"([0-9]{1,9})-([0-9a-f]{16})-([0-9a-f]{8})")
_TIME = r"([0-9]{8}T[0-9]{9}(?:[0-9]{6})?)Z"
_OBJECT = re.compile(
    rf"([0-9]{{20}})-(snapshot|log)-([0-9]{{1,20}})-{_TIME}-{_TIME}-([0-9a-f]{{8}})-([0-9a-f]{{8}})"
    r"(?:-([0-9]{1,20})-([0-9]{1,20})\.([0-9]{1,20})-([0-9a-f]{8})-([0-9a-f]{32}))?"
)


class ObjectKind(StrEnum):
    """The kind of an object's content."""

    SNAPSHOT = "snapshot"
    """A whole store at revision `last`, with the past of its keys back to `first`."""
    LOG = "log"
    """The changes that lead from revision `first` to `last`."""


class Timeline(NamedTuple):
    """The id of a timeline, which is one directory with the successive states of a cluster.

    `number` is the beginning of `identity`. It is random in format 1, which has no identity, and
    for a cluster that was started on an older copy of its data.
    """

    cluster_id: int
    number: int
    format: int = FORMAT
    identity: str = ""

    def __str__(self) -> str:
        return f"{self.format}-{self.cluster_id:016x}-{self.short}"

    @property
    def short(self) -> str:
        """The timeline's number in hex, by which users name it."""
        return f"{self.number:08x}"

    @classmethod
    def parse(cls, text: str) -> "Timeline | None":
        """Parse a directory's name; None if it is not that of a timeline."""
        found = _TIMELINE.fullmatch(text)
        return cls(int(found[2], 16), int(found[3], 16), int(found[1])) if found else None


class Name(NamedTuple):
    """The parsed name of a snapshot or log object, which describes the object's content.

    The object covers the time from `since` to `until`, in nanoseconds since the epoch.

    `crc` is the store's running checksum (`running_crc.py`) at revision `last`. A `since`
    of 0 says that a wrong clock has dated a log's changes, or that the writer's clock was set
    since its previous object of that kind.
    """

    timeline: Timeline
    kind: ObjectKind
    first: int
    last: int
    since: int
    until: int
    crc: int
    writer: int
    start: int = 0
    """The index at which the predecessor ends; for a snapshot, nothing has changed since then."""
    end: int = 0
    """The index of the object's last Raft entry."""
    term: int = 0
    """The term of the last entry; 0 if the writer did not know it."""
    parent: int = 0
    """The number of the timeline that this one follows, or 0."""

    @property
    def span(self) -> tuple[int, int]:
        """The object's start and end in its timeline: Raft indexes, or revisions in format 1."""
        if self.timeline.format > 1:
            return self.start, self.end
        return self.first if self.kind is ObjectKind.LOG else self.last, self.last

    @property
    def order(self) -> tuple[int, int]:
        """The sort key; times only break ties between objects that end at the same position."""
        return self.span[1], self.until

    def __str__(self) -> str:
        is_old = self.timeline.format == 1
        since, until = (_format_time(each, 3 if is_old else 9) for each in (self.since, self.until))
        text = (
            f"{self.timeline}/{self.last:020d}-{self.kind}-{self.first}-{since}-{until}"
            f"-{self.crc:08x}-{self.writer:08x}"
        )
        more = f"-{self.start}-{self.term}.{self.end}-{self.parent:08x}-{self.timeline.identity}"
        return text if is_old else text + more

    @classmethod
    def parse(cls, text: str) -> "Name | None":
        """Parse a path in the archive; None if it is not an object of a known format."""
        directory, _, rest = text.rpartition("/")
        timeline = Timeline.parse(directory)
        found = _OBJECT.fullmatch(rest)
        if timeline is None or found is None:
            return None
        last, kind, first, since, until, crc, writer, start, term, end, parent, identity = (
            found.groups("")
        )
        if timeline.format != (FORMAT if identity else 1):
            return None
        try:
            times = _parse_time(since), _parse_time(until)
        except ValueError:
            return None
        name = cls(
            timeline._replace(identity=identity),
            *(
                ObjectKind(kind),
                int(first),
                int(last),
                times[0],
                times[1],
                int(crc, 16),
                int(writer, 16),
            ),
            *(int(start or 0), int(end or 0), int(term or 0), int(parent or "0", 16)),
        )
        # Accept only a path that the parsed name formats back to. Objects are read and removed by
        # `str(name)`, so a path that is spelled differently must be another program's file.
        return name if str(name) == text else None


def show_time(time_ns: int) -> str:
    """Format a time in nanoseconds as UTC, to the second."""
    return (_EPOCH + timedelta(seconds=time_ns // _NS)).strftime("%Y-%m-%dT%H:%M:%SZ")


def _format_time(time_ns: int, digits: int) -> str:
    seconds, fraction = divmod(time_ns, _NS)
    moment = _EPOCH + timedelta(seconds=seconds)
    return f"{moment:%Y%m%dT%H%M%S}{f'{fraction:09d}'[:digits]}Z"


def _parse_time(text: str) -> int:
    seconds = int(datetime.fromisoformat(text[:15] + "Z").timestamp())
    return seconds * _NS + int(text[15:].ljust(9, "0"))
