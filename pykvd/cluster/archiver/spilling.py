"""Keeps a slow or failing archive from filling the store or the journal.

The changes that wait for their upload are spilled to the spool. If that fails the cluster comes
first, and the archive gets a gap. A snapshot spills by itself (`ExportSpill`).
"""

import math

from pykvd.cluster.archiver.archive_writer import Writer
from pykvd.cluster.archiver.parts import Parts
from pykvd.common.logs import get_logger

#: Seconds for which the archive may delay a sweep that is needed at once.
GRACE_S = 2.0

_log = get_logger("backup")


class Spiller:
    """Decides when to spill, and handles a failure."""

    def __init__(self, parts: Parts) -> None:
        self._journal = parts.journal
        self._clock = parts.state.clock
        self._in_the_way_since = math.inf

    def check_changes(self, writer: Writer, *, is_failing: bool) -> bool:
        """Whether to spill the changes now."""
        if not (feed := writer.feed):
            return False
        now = self._clock()
        is_full = feed.pressure >= 1
        in_the_way = is_full or feed.is_in_the_way
        self._in_the_way_since = min(self._in_the_way_since, now) if in_the_way else math.inf
        # At NOSPACE any waiting change is too much, and an archive that works takes it at once.
        is_late = (is_full and is_failing) or now >= self._in_the_way_since + GRACE_S
        return is_late or (writer.head is not None and self._journal.is_crowded)

    def restart_grace(self) -> None:
        """Note that the changes up to now have left the store."""
        self._in_the_way_since = math.inf

    async def spill_changes(self, writer: Writer) -> None:
        """Spill the changes, or else give them up."""
        try:
            await writer.spill_changes()
        except Exception as error:  # noqa: BLE001 - whatever it is, the store cannot wait
            _log.warn(
                "compaction cannot wait for the archive, which will have a gap", error=str(error)
            )
            writer.drop()
        self.restart_grace()
