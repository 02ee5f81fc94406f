"""Raises and lifts the alarm NOSPACE.

A member raises the alarm when its own store file has no room for a write within the quota. Only the
leader lifts alarms; the other members ask it to.

Invariant: a member asks to lift its alarm only if its file is smaller than when the alarm was
raised (`_raised_at`), and below 80% of the quota (`SHORT`). Otherwise the next write would raise
the alarm again.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from pykvd.cluster.node.responder import IGNORED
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
    from pykvd.cluster.space.usage import Usage
    from pykvd.store.apply.applier import Applier

#: The peer call by which a member that has room again asks the leader to lift that member's alarm.
DISARM = "disarm"

_log = get_logger("quota")


class SpaceAlarm:
    """Manages this member's alarm NOSPACE; `auto_disarm` lifts the alarm once there is room."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        peers: Peers,
        usage: Usage,
        *,
        auto_disarm: bool,
    ) -> None:
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._peers = peers
        self._usage = usage
        self._auto_disarm = auto_disarm
        #: The store's size in bytes when this member last raised the alarm; 0 if it never did.
        self._raised_at = 0.0
        self._repeats = Repeats()
        #: The members that had an alarm when this member started. After a restore, these are
        #: members of the old cluster, which will never lift their alarms.
        self._alarmed_before = {member for member, _ in applier.alarms}
        peers.serve(DISARM, self._disarm)

    def start(self) -> None:
        """Allow lifting this member's alarm from before a restart; call once the node runs."""
        if self.is_active():
            # The store's size at that alarm is unknown. With infinity, any size counts as smaller,
            # so the alarm can be lifted once the store is clearly below the quota.
            self._raised_at = math.inf

    def is_active(self) -> bool:
        """Return whether the cluster has the alarm NOSPACE for this member."""
        return (self._local.member_id, rpc.NOSPACE) in self._applier.alarms

    def may_disarm(self) -> bool:
        """Return whether this member's alarm is active although there is room again.

        There is room if the file is clearly below the quota, and smaller than at the alarm. So if
        one large request has raised the alarm while the file was small, the alarm stays until the
        file shrinks. If a client has raised the alarm through the API, and this member never did,
        `_raised_at` is 0 and the result is False.
        """
        usage = self._usage
        return usage.size < min(self._raised_at, SHORT * usage.limit) and self.is_active()

    def activate(self) -> None:
        """Raise the alarm NOSPACE for this member through Raft, unless it is active already."""
        if self.is_active():
            return
        self._raised_at = self._usage.size
        _log.warn(
            "database space exceeded: `pykvctl doctor` says how to make room. With "
            "--early-compaction, history never fills the store",
            size=self._usage.size,
            quota=self._usage.limit,
        )
        request = _request(self._local.member_id, rpc.AlarmRequest.ACTIVATE)
        self._proposals.propose(Command.ALARM, request.SerializeToString(), request, IGNORED)

    async def check(self) -> None:
        """Lift the alarms whose cause is gone, if `auto_disarm` allows it. Logs errors."""
        if not self._auto_disarm:
            return
        try:
            await self._end_alarms()
        except RpcError as error:
            if self._repeats.wants(error.message):
                _log.warn("could not lift the alarm NOSPACE; trying again", error=error.message)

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

    async def _disarm(self, payload: bytes) -> bytes:
        """As leader, lift the alarm of a member that has room or was removed. Raises RpcError."""
        member = int.from_bytes(payload, "big")
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        await self._proposals.execute(Command.ALARM, _request(member, rpc.AlarmRequest.DEACTIVATE))
        _log.info(
            "lifted the alarm NOSPACE: there is room again",
            member_id=f"{member:x}",
            name=self._peers.name_of(member),
        )
        return b""


def _request(member: int, action: rpc.AlarmRequest.AlarmAction) -> rpc.AlarmRequest:
    return rpc.AlarmRequest(memberID=member, action=action, alarm=rpc.NOSPACE)
