"""The space quota: refuses requests that would exceed it, and raises the NOSPACE alarm."""

from math import inf
from typing import Protocol

from pykvd.cluster.node.responder import IGNORED
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.quota import DEFAULT_BYTES
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command

_log = get_logger("quota")


#: The most that etcd recommends.
RECOMMENDED_BYTES = 8 << 30
#: The spare room beyond the quota is this part of it, and at least so many bytes.
SPARE_PART = 10
SPARE_MIN = 1 << 20


def _report(limit: int) -> None:
    """Log the quota at the start."""
    if limit <= 0:
        _log.info("disabled backend quota", quota_size_bytes=limit)
    elif limit > RECOMMENDED_BYTES:
        _log.warn(
            "quota exceeds the maximum value",
            quota_size_bytes=limit,
            quota_maximum_size_bytes=RECOMMENDED_BYTES,
        )
    else:
        usual = " with default value" if limit == DEFAULT_BYTES else ""
        _log.info(f"enabled backend quota{usual}", quota_size_bytes=limit)


class Room(Protocol):
    """Looks after the space of a member without an operator."""

    drops_history: bool

    def fits(self, cost: int) -> bool:
        """Whether a write fits into the quota without `make`."""

    def take(self, cost: int) -> bool:
        """Take disk space for a write; returns False if that needs `reserve`."""

    async def reserve(self, cost: int, *, spare: bool) -> None:
        """As `take`, but waits for the disk, and may use `spare` room. Raises RpcError."""

    async def make(self, cost: int) -> bool:
        """Drop history for a write; returns whether it fits. Raises RpcError."""


class SpaceQuota:
    """Limits the store's file to `limit` bytes; 0 or less means no limit.

    A write that serves to free space may use `spare` room (`WriteRequest.spare_room`).
    """

    def __init__(self, member_id: int, applier: Applier, proposals: Proposals, limit: int) -> None:
        self._member_id = member_id
        self._applier = applier
        self._backend = applier.store.backend
        self._proposals = proposals
        self.limit = limit
        #: Size of the file when this member last raised the alarm; 0 if it never did.
        self.alarmed_at = 0.0
        #: The least size in use since then; writes in flight may have gone far beyond the limit.
        self._least_used = inf
        self.room: Room | None = None
        _report(limit)

    def has_room(self, cost: int) -> bool:
        """Whether a request of this cost fits without `admit`."""
        return self.room is None and (self._backend.size + cost < self.limit or self.limit <= 0)

    def admit(self, cost: int, *, spare: bool = False) -> bool:
        """Raise NO_SPACE, or return False if the request has to wait for `make_room`; 0 fits."""
        room = self.room
        spare = spare and self._has_spare_room(cost)
        if room is not None and room.drops_history and cost:
            return (spare or room.fits(cost)) and room.take(cost)
        if cost and 0 < self.limit <= self._backend.size + cost:
            self._raise_alarm()
            if not spare:
                raise Failure.NO_SPACE.error()
        return room is None or room.take(cost)

    async def make_room(self, cost: int, *, spare: bool = False) -> None:
        """Wait while history is dropped and disk space is reserved. Raises RpcError."""
        room = self.room
        assert room is not None
        needs_quota = room.drops_history and not (spare and self._has_spare_room(cost))
        if needs_quota and not (room.fits(cost) or await room.make(cost)):
            self._raise_alarm()
            raise Failure.NO_SPACE.error()
        await room.reserve(cost, spare=spare)

    def _has_spare_room(self, cost: int) -> bool:
        """Free pages count as room, so a compaction gives back what history has taken."""
        used = self._backend.size_in_use + self._backend.uncommitted_bytes
        self._least_used = min(self._least_used, used)
        beyond = used + cost - max(self.limit, self._least_used)
        return self.limit > 0 and beyond < max(SPARE_MIN, self.limit // SPARE_PART)

    def _raise_alarm(self) -> None:
        member = self._member_id
        if (member, rpc.NOSPACE) in self._applier.alarms:
            return
        request = rpc.AlarmRequest(
            memberID=member, action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.NOSPACE
        )
        self.alarmed_at, self._least_used = float(self._backend.size), inf
        _log.warn(
            "database space exceeded: `pykvctl doctor` says how to make room",
            size=self._backend.size,
            quota=self.limit,
        )
        self._proposals.propose(Command.ALARM, request.SerializeToString(), request, IGNORED)
