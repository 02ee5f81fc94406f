"""Keeps each member's *archive position*, which reveals a rolled-back data directory.

The position names the store's timeline, and the last Raft entry that the store can have archived. A
store that was rolled back uses the lost terms, indexes and revisions again, and in time compacts
what would tell them apart. But its position is rolled back with it, and stays behind the archive.
"""

import asyncio
import json
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.archiver.source import Source
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files import durable, layout
from pykvd.common.formats import BACKUP_MARK
from pykvd.common.logs import get_logger

if TYPE_CHECKING:
    from pykvd.store.archive.names import Name, Timeline

#: The name of the peer call that exchanges archive positions.
POSITION_CALL = "archive-mark"
#: The timeout, in seconds, for exchanging archive positions with a peer, which may wait for two
#: disk syncs.
EXCHANGE_S = 2.0
NO_MAJORITY = "no majority confirms which backups are this cluster's"
#: Stands for "no limit" as the last Raft index that a store may have archived. It is recorded while
#: the store is archiving, since the real index is known only when it stops.
OPEN = 2**64 - 1

_log = get_logger("backup")


class ArchivePosition(NamedTuple):
    """Records the last Raft index that this store may have archived, and into which timeline.

    The store has archived no Raft entry after `until`. From entry `since` on, it has written into
    the timeline with this `identity` and `number`.
    """

    until: int = 0
    since: int = 0
    identity: str = ""
    number: int = 0

    def admits(self, timeline: "Timeline") -> bool:
        """Return whether `timeline` can be the timeline that this store writes."""
        is_known = self.identity and self.identity == timeline.identity
        return not is_known or self.number == timeline.number

    def covers(self, name: "Name") -> bool:
        """Return whether this store can have written the archived object `name`."""
        return self.admits(name.timeline) and name.end <= self.until

    def merged(self, other: "ArchivePosition") -> "ArchivePosition":
        """Merge two members' records of archiving: the later timeline, the higher Raft index."""
        later = max(self, other, key=lambda each: (each.since, each.number))
        return later._replace(until=max(self.until, other.until))

    def encode(self) -> bytes:
        """Encode the archive position as JSON, for its file and for other members."""
        return json.dumps({"format": BACKUP_MARK, **self._asdict()}).encode()

    @classmethod
    def decode(cls, data: bytes) -> "ArchivePosition":
        """Decode the record of how far a store has archived; invalid data mean "no limit"."""
        with suppress(ValueError, RecursionError):
            match json.loads(data):
                case {
                    "format": version,
                    "until": int(until),
                    "since": int(since),
                    "identity": str(identity),
                    "number": int(number),
                } if version == BACKUP_MARK:
                    return cls(until, since, identity, number)
        return cls(OPEN)


class PositionKeeper:
    """Stores a member's archive position on disk, and exchanges it with the other members.

    It also runs in a process without backups. Create it before the node starts.
    """

    def __init__(self, source: Source) -> None:
        self._source = source
        self._path = source.local.directory / layout.ARCHIVE_MARK
        try:
            self.own = ArchivePosition.decode(self._path.read_bytes())
        except OSError:
            # Without the file that records how far this store has archived, assume that its whole
            # log may be archived: older releases archive without that file.
            self.own = ArchivePosition(OPEN)
        if self.own.until == OPEN:
            self.own = self.own._replace(until=source.raft.status().last_index)
            self._write(self.own)
        source.peers.serve(POSITION_CALL, self._serve)

    async def open(self, timeline: "Timeline", *, leads: bool = True) -> bool:
        """Record that the store archives into `timeline`; False unless a majority records it.

        A follower that has this position from its leader asks nobody: it may be the last to stop.
        """
        position = self.own._replace(until=OPEN)
        if (position.identity, position.number) != (timeline.identity, timeline.number):
            since = max(position.since + 1, self._source.committer.index)
            position = ArchivePosition(OPEN, since, timeline.identity, timeline.number)
        if leads or position != self.own:
            has_majority = await self.exchange(position)
            if not has_majority:
                return False
        await self._merge(position)
        return True

    async def exchange(self, position: ArchivePosition | None = None) -> bool:
        """Exchange archive positions with all members; return whether a majority responded.

        Sends `position`, by default this member's own, and merges the responses.
        """
        members = self._source.local.membership.in_order()
        request = (position or self.own).encode()
        reached = await asyncio.gather(*(self._exchange_with(e.id, request) for e in members))
        votes = [vote for each, vote in zip(members, reached, strict=True) if not each.is_learner]
        return 2 * votes.count(True) > len(votes)

    async def _exchange_with(self, member: int, request: bytes) -> bool:
        if member == self._source.local.member_id:
            return True
        try:
            position = ArchivePosition.decode(
                await self._source.peers.call(member, POSITION_CALL, request, EXCHANGE_S)
            )
        except RpcError as error:
            if error.code != Code.UNIMPLEMENTED:
                return False
            # Releases up to 0.9 do not record how far they have archived, so assume no upper bound
            # for such a peer.
            position = ArchivePosition(OPEN)
        await self._merge(position)
        return True

    async def _serve(self, request: bytes) -> bytes:
        await self._merge(ArchivePosition.decode(request))
        return self.own.encode()

    async def _merge(self, other: ArchivePosition) -> None:
        if (position := self.own.merged(other)) != self.own:
            self.own = position
            # Write in the store's thread, which keeps the writes in order and ends before the data
            # directory is unlocked.
            await self._source.applier.store.backend.read(lambda _: self._write(position))

    def _write(self, position: ArchivePosition) -> None:
        try:
            durable.write_file(self._path, position.encode(), 0o600)
        except OSError as error:
            _log.warn("failed to record how far the archive reaches", error=str(error))
            with suppress(OSError):
                # The file that records how far this store has archived could not be updated, so
                # remove it. With the outdated file, the archive would seem to be ahead of the
                # store, as if the store had been rolled back.
                self._path.unlink()
