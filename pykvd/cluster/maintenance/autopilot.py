"""Lets members join, promotes learners and removes dead members, on behalf of the leader.

`autopilot.changes` makes the decisions; this module has the clock, the calls and the proposals.
"""

from __future__ import annotations

import asyncio
import json
import time
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.cluster.autopilot.changes import (
    NO_MAJORITY,
    ChangeKind,
    JoinRefused,
    MemberHealth,
    MembershipPlanner,
    Policy,
)
from pykvd.cluster.autopilot.relations import OTHER_TOKEN, is_stranger
from pykvd.cluster.autopilot.reports import MemberState
from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF
from pykvd.store.membership import Action, Member, member_id

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.leader.leader import LeaderParts
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.reconfigurer import Reconfigurer
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.config import Config
    from pykvd.net.tls import TlsClient
    from pykvd.raft import RawNode
    from pykvd.store.apply.applier import Applier

#: Seconds between two checks for learners to promote and dead members to remove.
INTERVAL = 1.0
#: Seconds for which a learner's request for promotion stays valid. The learner sends the request
#: again at every check.
WISH_S = 5.0
#: Seconds that a joining member may take to respond when the leader calls its peer URLs.
REACH_TIMEOUT = 2.0
#: The peer calls for joining, promotion and leaving. Any member handles JOIN, by passing it to the
#: leader as ADMIT; only the leader handles the other calls.
JOIN = "join"
ADMIT = "admit"
VOTE = "vote"
LEAVE = "leave"

NEEDS_LOGIN = (
    "pykvd: auth is on, so this member admits newcomers only if it has --join itself, or checks "
    "peer certificates. Restart it with --join and its own peer URL; or run `pykvctl member add` "
    "as root, and start the new member with what that prints"
)

_log = get_logger("autopilot")


class Autopilot(PeriodicTask):
    """Adds joining members, promotes learners and removes dead members automatically.

    It runs on every member, but changes the membership only on the leader.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        peers: Peers,
        config: Config,
        tls: TlsClient | None,
        *,
        raft: RawNode,
        reconfigurer: Reconfigurer,
        leader: LeaderParts,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._peers = peers
        self._raft = raft
        self._reconfigurer = reconfigurer
        self._leader = leader
        self._tls = tls
        self._token = config.initial_cluster_token
        self._expects_newcomers = bool(config.join) or _checks_peer_certificates(config)
        self._wants_vote = bool(config.join)
        self._policy = Policy(
            stabilization_time=config.stabilization_time,
            remove_dead_after=config.remove_dead_after,
            min_members=config.min_members,
            # Do not wait for a second learner to promote together with the first if only one
            # learner is allowed: the next member cannot join before the first is promoted.
            target=config.expected_members if config.max_learners > 1 else 0,
            max_learners=local.config.max_learners,
        )
        self._disarms = config.on_damage == "rejoin"
        self._planner = MembershipPlanner(self._policy)
        self._wishes: dict[int, float] = {}
        self._changing = asyncio.Lock()
        peers.serve(JOIN, self._join)
        peers.serve(ADMIT, self._admit)
        peers.serve(VOTE, self._note_wish)
        peers.serve(LEAVE, self._let_go)

    def start(self) -> None:
        """Start the periodic checks of the members, if this member has a peer network."""
        if self._peers.network:
            self._every(INTERVAL, self._round)

    async def _round(self) -> None:
        try:
            await self._check_members()
        except RpcError as error:
            _log.warn("could not change the membership; trying again", error=error.message)

    async def _check_members(self) -> None:
        if not self._local.is_leader:
            self._planner = MembershipPlanner(self._policy)
            if self._wants_vote and self._local.is_learner and self._local.leader:
                await self._peers.ask_leader(VOTE, self._local.member_id.to_bytes(8, "big"))
            return
        if self._disarms:
            await self._disarm_removed()
        planner = self._planner
        change = planner.next_change(self._seen(), self._now())
        if change is None or self._changing.locked():
            return
        action = Action.REMOVE
        reason = "it has not answered for too long"
        if change.kind is ChangeKind.PROMOTE:
            action = Action.PROMOTE
            reason = "it is healthy and has caught up"

        def check() -> None:
            if planner.next_change(self._seen(), self._now()) != change:
                raise _changed(change.member)

        async with self._changing:
            await self._change(action, change.member, reason, check)

    async def _disarm_removed(self) -> None:
        """Disarm the CORRUPT alarms of removed members: their corrupt data left with them."""
        for member, alarm in sorted(self._applier.alarms):
            if alarm == rpc.CORRUPT and member in self._local.membership.removed:
                action = rpc.AlarmRequest.DEACTIVATE
                request = rpc.AlarmRequest(action=action, memberID=member, alarm=rpc.CORRUPT)
                await self._proposals.execute(Command.ALARM, request, ITSELF)
                _log.info("ended the CORRUPT alarm of a removed member", member_id=f"{member:x}")

    async def _change(
        self, action: Action, member: int, reason: str, check: Callable[[], object] = lambda: None
    ) -> None:
        """As leader, promote or remove a member, unless a majority is lost or `check` raises."""
        known = self._local.membership.members.get(member)

        def check_here() -> None:
            # Give the change up if leadership is lost: the next leader may see other members
            # connected, and decides for itself.
            if not self._local.is_leader:
                raise Failure.NO_LEADER.error()
            check()

        try:
            await self._reconfigurer.change(action, Member(member, "", ()), check_here, strict=True)
        except RpcError as error:
            if action is not Action.REMOVE or Failure.of(error) not in NO_MAJORITY:
                raise
            raise _not_spare(member) from None
        done = "gave a member its vote" if action is Action.PROMOTE else "removed a member"
        _log.info(done, member_id=f"{member:x}", name=known.name if known else "", reason=reason)

    @staticmethod
    def _now() -> float:
        return asyncio.get_running_loop().time()

    def _seen(self) -> list[MemberHealth]:
        """Return the health of all members, as seen by this leader."""
        now = self._now()
        status = self._raft.status()
        seen = []
        for member in self._local.membership.in_order():
            own = member.id == self._local.member_id
            progress = status.progress.get(member.id)
            connected = self._peers.connected_since(member.id) is not None
            seen.append(
                MemberHealth(
                    id=member.id,
                    name=member.name,
                    urls=member.peer_urls,
                    voter=not member.is_learner,
                    connected=own or connected,
                    wants_vote=now - self._wishes.get(member.id, -WISH_S) < WISH_S,
                    behind=status.last_index - progress.match if progress else 0,
                )
            )
        return seen

    async def _note_wish(self, payload: bytes) -> bytes:
        """Record a learner's request for promotion, which stays valid for WISH_S seconds."""
        now = self._now()
        self._wishes = {each: at for each, at in self._wishes.items() if now - at < WISH_S}
        self._wishes[int.from_bytes(payload, "big")] = now
        return b""

    async def leave(self) -> None:
        """Have the leader remove this member, if the others keep a majority. Raises RpcError."""
        if self._local.membership.members.keys() <= {self._local.member_id}:
            return
        await self._leader.resign()
        if self._local.is_leader:
            self._leader.stay()
            raise RpcError(Code.FAILED_PRECONDITION, "pykvd: no other member can lead")
        try:
            await self._peers.retry_at_leader(LEAVE, self._local.member_id.to_bytes(8, "big"))
        except RpcError:
            self._leader.stay()
            raise

    async def _let_go(self, payload: bytes) -> bytes:
        """As leader, remove a member that has asked to leave the cluster."""
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        member = int.from_bytes(payload, "big")

        def check() -> None:
            # Never remove one of the last two voters. If all members stop and leave, the cluster
            # can then be recovered from either of the two.
            voters = {each.id for each in self._local.membership.voters}
            if member in voters and len(voters) <= 2:
                raise _not_spare(member)

        async with self._changing:
            await self._change(Action.REMOVE, member, "it leaves", check)
        return b""

    # The methods below admit new members that have no data yet.

    async def _join(self, payload: bytes) -> bytes:
        """Handle the join request of a member without data: the leader adds it as a learner."""
        if self._applier.auth.enabled and not self._expects_newcomers:
            raise RpcError(Code.FAILED_PRECONDITION, NEEDS_LOGIN)
        if self._local.is_leader:
            return await self._admit(payload)
        return await self._peers.ask_leader(ADMIT, payload)

    async def _admit(self, payload: bytes) -> bytes:
        try:
            request = json.loads(payload)
            newcomer = BootstrapMember(str(request["name"]), tuple(map(str, request["urls"])))
            nonce = str(request["nonce"])
            token = str(request.get("token", ""))
            was_removed = bool(request.get("was_removed"))
        except (ValueError, KeyError, TypeError) as error:
            raise RpcError(Code.INVALID_ARGUMENT, f"peer: malformed request: {error}") from None
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        members = tuple(self._local.membership.in_order())
        if is_stranger(MemberState(self._local.cluster_id, members, token=self._token), token):
            raise RpcError(Code.FAILED_PRECONDITION, OTHER_TOKEN)
        async with self._changing:
            return await self._add(newcomer, nonce, was_removed=was_removed)

    async def _add(self, newcomer: BootstrapMember, nonce: str, *, was_removed: bool) -> bytes:
        """Add a learner under a new id, after removing the members that it replaces."""
        from pykvd.cluster.peer import wire  # noqa: PLC0415 - a lone member starts without it

        await self._check_reachable(newcomer, nonce)

        def plan() -> list[int]:
            try:
                return self._planner.plan_removals(
                    self._seen(), newcomer, self._now(), was_removed=was_removed
                )
            except JoinRefused as error:
                raise RpcError(Code.FAILED_PRECONDITION, f"pykvd: {error}") from None

        def check(member: int) -> None:
            if member not in plan():
                raise _changed(member)

        for member in plan():
            reason = f"it is gone, and {newcomer.name} takes its place"
            await self._change(Action.REMOVE, member, reason, partial(check, member))
        identity = member_id(newcomer.urls, str(time.time_ns()))
        learner = Member(identity, "", newcomer.urls, is_learner=True)
        await self._reconfigurer.change(Action.ADD, learner, strict=True)
        _log.info("added a learner", member_id=f"{identity:x}", name=newcomer.name)
        return wire.encode_admission(
            identity, wire.encode_members(self._local.cluster_id, self._local.membership.encoded())
        )

    async def _check_reachable(self, newcomer: BootstrapMember, nonce: str) -> None:
        """Check that the joining process itself responds at its peer URLs. Raises RpcError."""
        from pykvd.cluster.peer import ask, wire  # noqa: PLC0415

        reason = "it has no URLs"
        for url in newcomer.urls:
            try:
                hello = json.dumps({"kind": "hello"}).encode()
                response = await ask(url, wire.MEET, hello, REACH_TIMEOUT, tls=self._tls)
                if json.loads(response)["nonce"] == nonce:
                    return
                reason = f"{url} leads to another member"
            except RpcError as error:
                reason = f"{url}: {error.message}"
            except (OSError, ValueError, KeyError, TypeError) as error:
                reason = f"{url}: {str(error) or 'no answer'}"
        text = f"pykvd: cannot reach the new member {newcomer.name}: {reason}"
        raise RpcError(Code.FAILED_PRECONDITION, text)


def _checks_peer_certificates(config: Config) -> bool:
    """Return whether every peer listener demands a certificate."""
    demands = config.peer_client_cert_auth or bool(config.peer_trusted_ca_file)
    return demands and all(url.is_secure for url in config.listen_peer_urls)


def _changed(member: int) -> RpcError:
    return RpcError(Code.FAILED_PRECONDITION, f"pykvd: the state of member {member:x} has changed")


def _not_spare(member: int) -> RpcError:
    text = f"pykvd: no majority would be left without member {member:x}"
    return RpcError(Code.FAILED_PRECONDITION, text)
