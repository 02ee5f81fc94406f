"""Keeps a slow or failing archive from filling the store or the journal.

What waits for its upload is spilled to the spool. If that fails the cluster comes first: the
archive gets a gap, or the snapshot is ended.
"""

import math

from pykvd.cluster.archiver.archive_writer import Writer
from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.archiver.spool import Spool, SpoolError
from pykvd.common.etcd.quota import SHORT
from pykvd.common.logs import get_logger

#: Seconds for which the archive may delay a sweep that is needed at once.
GRACE_S = 2.0
#: A snapshot is spilled once its upload has caused this share of the store's allowed growth.
GROWTH_SHARE = 0.125

_log = get_logger("backup")


class Spiller:
    """Decides when to spill, and handles a failure. `quota` is the store's; 0 or less is none."""

    def __init__(self, parts: Parts, quota: int) -> None:
        self._journal, self._clock = parts.journal, parts.state.clock
        self._backend = parts.source.applier.store.backend
        self._quota = quota if quota > 0 else math.inf
        self._spool = Spool(parts.source.local.directory, self._backend, quota)
        self._in_the_way_since = math.inf

    def check_changes(self, writer: Writer, *, is_failing: bool) -> bool:
        """Whether to spill the changes now."""
        if not (feed := writer.feed):
            return False
        now, is_full = self._clock(), feed.pressure >= 1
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
            await writer.spill_changes(self._spool)
        except Exception as error:  # noqa: BLE001 - whatever it is, the store cannot wait
            _log.warn(
                "compaction cannot wait for the archive, which will have a gap", error=str(error)
            )
            writer.drop()
        self.restart_grace()

    def check_snapshot(self, writer: Writer) -> bool:
        """Whether to spill the snapshot now. Ends one that takes half the room below the quota."""
        if not (export := writer.export):
            return False
        growth = export.growth(self._backend.size, self._backend.size_in_use)
        room = max(0, self._quota - export.total) / 2
        if growth > room:
            export.end("the upload is too slow: the store would grow beyond its quota")
            return False
        share = 0 if self._backend.size > SHORT * self._quota else GROWTH_SHARE
        return writer.reader is not None and growth > share * min(room, export.growth_allowed)

    async def spill_snapshot(self, writer: Writer) -> None:
        """Spill the snapshot; its upload goes on in any case."""
        try:
            await writer.spill_snapshot(self._spool)
        except SpoolError as error:
            _log.warn("cannot copy a snapshot to the disk during its slow upload", error=str(error))
