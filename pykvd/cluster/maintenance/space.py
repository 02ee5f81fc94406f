"""Lifts the NOSPACE alarm once there is space again, and frees space before it is raised.

Every member watches its own file. Only the leader lifts alarms; the others ask it to.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.quota import SHORT
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command

if TYPE_CHECKING:
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.cluster.node.write.space_quota import SpaceQuota
    from pykvd.store.apply.applier import Applier
    from pykvd.store.datadir.committer import Committer
    from pykvd.store.datadir.sweeper import Sweeper

#: Seconds between two checks of the file.
INTERVAL = 1.0
#: A defragmentation pays off if it frees at least this part of the quota.
WORTH = 0.1
#: The pause after a defragmentation, as a multiple of the time that it took.
REST = 10
#: Seconds until the next attempt after a failed one; a full disk may be the cause.
PAUSE_AFTER_FAILURE = 60.0
#: The peer call by which a member with free space asks the leader to lift its alarm.
DISARM = "disarm"

_log = get_logger("quota")


class SpaceKeeper(PeriodicTask):
    """Frees space and lifts NOSPACE alarms; runs on every member.

    `auto_disarm` allows it to lift this member's alarm, `defragments` to defragment.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        peers: Peers,
        quota: SpaceQuota,
        *,
        committer: Committer,
        sweeper: Sweeper,
        auto_disarm: bool,
        defragments: bool,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._peers = peers
        self._quota = quota
        self._committer = committer
        self._sweeper = sweeper
        self._backend = applier.store.backend
        self._auto_disarm = auto_disarm
        self._defragments = defragments and quota.limit > 0
        self._rest_until = 0.0
        self._repeats = Repeats()
        #: Members with an alarm at the start. After a restore they are those of the old cluster.
        self._alarmed_before = {member for member, _ in applier.alarms}
        peers.serve(DISARM, self._disarm)

    def start(self) -> None:
        """Start the periodic checks; call it after the node has started."""
        if self._is_alarmed():
            self._quota.alarmed_at = math.inf  # raised before a restart, at an unknown size
        self._every(INTERVAL, self.look)

    def is_short(self) -> bool:
        """Whether this member's quota is nearly used up, or that of any member was."""
        alarmed = any(kind == rpc.NOSPACE for _, kind in self._applier.alarms)
        return alarmed or not self._is_below(SHORT)

    def _is_below(self, part: float) -> bool:
        limit = self._quota.limit
        return limit <= 0 or self._backend.size < part * limit

    def _is_alarmed(self) -> bool:
        return (self._local.member_id, rpc.NOSPACE) in self._applier.alarms

    async def look(self) -> None:
        """Defragment and lift alarms if it is time. Errors are logged."""
        if self._defragments and self._is_worth_it():
            await self._defragment()
        if not self._auto_disarm:
            return
        try:
            await self._end_alarms()
        except RpcError as error:
            if self._repeats.wants(error.message):
                _log.warn("could not lift the alarm NOSPACE; trying again", error=error.message)

    # Room in the file

    def _is_worth_it(self) -> bool:
        backend, sweeper = self._backend, self._sweeper
        free = backend.size - backend.size_in_use
        now = asyncio.get_running_loop().time()
        return (
            self.is_short()
            and free >= WORTH * self._quota.limit
            and not sweeper.sweeping
            and now >= self._rest_until
        )

    async def _defragment(self) -> None:
        clock = asyncio.get_running_loop().time
        started, before = clock(), self._backend.size
        try:
            await self._committer.flush()
            await self._backend.defragment()
        except Exception as error:  # noqa: BLE001 - the member keeps using its present file
            self._rest_until = clock() + PAUSE_AFTER_FAILURE
            _log.warn("could not defragment; trying again later", error=str(error))
            return
        self._rest_until = clock() + REST * (clock() - started)
        _log.info(
            "defragmented, as space was short",
            before=before,
            after=self._backend.size,
            quota=self._quota.limit,
        )

    # Alarms

    async def _end_alarms(self) -> None:
        if self.may_disarm():
            own = self._local.member_id.to_bytes(8, "big")
            await (
                self._disarm(own) if self._local.is_leader else self._peers.ask_leader(DISARM, own)
            )
        if self._local.is_leader:
            for member, kind in sorted(self._applier.alarms):
                if kind == rpc.NOSPACE and self._is_gone(member):
                    await self._disarm(member.to_bytes(8, "big"))

    def _is_gone(self, member: int) -> bool:
        membership = self._local.membership
        inherited = member in self._alarmed_before and member not in membership.members
        return inherited or member in membership.removed

    def may_disarm(self) -> bool:
        """Whether this member's alarm is on although there is room.

        There is if the file is clearly below the quota, and smaller than at the alarm. An alarm
        that came from a large request, which did not fit although the file is small, stays until
        the file shrinks. So does an alarm that a client has raised.
        """
        has_room = self._is_below(SHORT) and self._backend.size < self._quota.alarmed_at
        return has_room and self._is_alarmed()

    async def _disarm(self, payload: bytes) -> bytes:
        """Lift the alarm of a member that has room, or was removed. Raises RpcError."""
        member = int.from_bytes(payload, "big")
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        request = rpc.AlarmRequest(
            memberID=member, action=rpc.AlarmRequest.DEACTIVATE, alarm=rpc.NOSPACE
        )
        await self._proposals.execute(Command.ALARM, request)
        _log.info(
            "lifted the alarm NOSPACE: there is room again",
            member_id=f"{member:x}",
            name=self._peers.name_of(member),
        )
        return b""
