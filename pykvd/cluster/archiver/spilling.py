"""Keeps a slow or failing archive from filling the store or the journal.

The changes that wait for their upload are spilled to the spool. If that fails the cluster comes
first, and the archive gets a gap. A snapshot spills by itself (`ExportSpill`).
"""

import math

from pykvd.cluster.archiver.archive_writer import ArchiveWriter
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.logs import get_logger

#: Seconds for which unarchived changes may delay an urgent compaction before they are spilled to
#: disk.
GRACE_S = 2.0

_log = get_logger("backup")


class Spiller:
    """Moves unarchived changes to disk when they block compaction or take too much memory."""

    def __init__(self, parts: Parts) -> None:
        self._journal = parts.journal
        self._clock = parts.state.clock
        self._in_the_way_since = math.inf

    def check_changes(self, writer: ArchiveWriter, *, is_failing: bool) -> bool:
        """Return whether the unarchived changes must be spilled to disk now."""
        if not (feed := writer.feed):
            return False
        now = self._clock()
        is_full = feed.pressure >= 1
        in_the_way = is_full or feed.is_in_the_way
        self._in_the_way_since = min(self._in_the_way_since, now) if in_the_way else math.inf
        # Under a NOSPACE alarm, a single unarchived change already exceeds the space allowed for
        # such changes. So a full allowance moves them to disk at once only if uploads are failing;
        # otherwise they get a grace period to be uploaded.
        is_late = (is_full and is_failing) or now >= self._in_the_way_since + GRACE_S
        return is_late or (writer.head is not None and self._journal.is_crowded)

    def restart_grace(self) -> None:
        """Restart the time for which unarchived changes may delay a compaction; none do now."""
        self._in_the_way_since = math.inf

    async def spill_changes(self, writer: ArchiveWriter) -> None:
        """Spill the unarchived changes to disk; if that fails, leave a gap in the archive."""
        try:
            await writer.spill_changes()
        # Catch every error and accept a gap in the archive, because the store's compaction cannot
        # wait.
        except Exception as error:  # noqa: BLE001
            _log.warn(
                "compaction cannot wait for the archive, which will have a gap", error=str(error)
            )
            writer.drop()
        self.restart_grace()
