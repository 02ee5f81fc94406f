"""Links: recorded facts about two timelines, from which `succession` decides.

    TIMELINE/link-FORMAT-KIND-EARLIER-LATER-POSITION-LABEL-TIME-BOOTSTRAP_ID

The name is the whole content. A link lies in the directories of both timelines, and sorts after
their objects, so that a writer sees it whenever it lists the end of its own.
"""

import re
from enum import StrEnum
from typing import NamedTuple

from pykvd.common.formats import BACKUP_LINK
from pykvd.store.archive.names import Timeline


class LinkKind(StrEnum):
    """How the store that wrote one series of backups relates to that of an earlier series."""

    RESTORED = "restored"
    """The later store was restored from this archive."""
    FILE = "file"
    """The later store was restored from a snapshot file."""
    FORCED = "forced"
    """The later store was started with --force-new-cluster."""
    LACKS_DATA = "empty"
    """The later store was new with the earlier one's IDs, or replaced it without all its data."""
    BEHIND = "behind"
    """The later store was started on an older copy of the earlier store."""
    SPLIT = "split"
    """The later store left the earlier timeline: another store wrote there, or it met a clone."""
    RETIRED = "retired"
    """The user has put the later store in the place of the earlier store."""
    CONTINUED = "continued"
    """The earlier store still ran after the other links with the same `time_ns` were written."""
    SAME_SERVER = "members"
    """Both stores are the same server: by their IDs, or beside RESTORED by --if-missing.

    Without an earlier timeline the link only records its `bootstrap_id`.
    """
    PRUNING_POSTPONED = "postponed"
    """A leader waited to prune since `time_ns`, and stopped. The next leader removes the link."""


#: The kinds of link (a recorded relation of two timelines) which mean that a store was copied, so
#: that both the original and the copy may be running.
COPIES = (LinkKind.BEHIND, LinkKind.SPLIT)
_LINK = re.compile(
    rf"link-{BACKUP_LINK}-({'|'.join(LinkKind)})-([0-9a-f]{{8}})-([0-9a-f]{{8}})"
    r"-([0-9]{1,20})-([0-9]{1,20})-([0-9]{1,20})-([0-9a-f]{16})"
)


class Link(NamedTuple):
    """A recorded fact about two timelines, such as that one was restored from the other.

    `earlier` and `later` are their numbers; `earlier` may be 0, and so may `later` of RETIRED.
    """

    kind: LinkKind
    earlier: int
    later: int
    end: tuple[int, int]
    """The `Name.order` at which the earlier timeline ended when the link was written."""
    time_ns: int
    bootstrap_id: int = 0
    """The cluster ID that follows from the later store's members, as at a start without data."""

    def path_in(self, timeline: Timeline) -> str:
        """Return the path of this link's file in the directory of `timeline`."""
        return (
            f"{timeline}/link-{BACKUP_LINK}-{self.kind}-{self.earlier:08x}-{self.later:08x}"
            f"-{self.end[0]}-{self.end[1]}-{self.time_ns}-{self.bootstrap_id:016x}"
        )

    @classmethod
    def parse(cls, path: str) -> "Link | None":
        """Parse a path in the archive; None if it is not a link of a known format."""
        directory, _, rest = path.rpartition("/")
        if not (Timeline.parse(directory) and (found := _LINK.fullmatch(rest))):
            return None
        earlier, later, bootstrap_id = (int(each, 16) for each in found.group(2, 3, 7))
        position, timestamp, time_ns = map(int, found.group(4, 5, 6))
        return cls(LinkKind(found[1]), earlier, later, (position, timestamp), time_ns, bootstrap_id)
