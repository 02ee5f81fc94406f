"""The Overview service: members' status and event logs, recent statistics, leader transfer."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from pykvd.api.v3.access import Access
from pykvd.api.v3.cluster import message_of
from pykvd.api.v3.decode import decode
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.event_log import EventLog
from pykvd.cluster.node.leader.leader import LeaderParts
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.statistics_history import STEP_S, Load, StatisticsHistory
from pykvd.cluster.node.peers import Peers
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.levels import HIGHEST
from pykvd.common.private_labels import code_of, prefix_of, private_labels
from pykvd.common.version import VERSION, build
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.auth.store import Grants
from pykvd.store.membership import Member

#: The peer call that asks a member for its status.
STATUS: Final = "status"
#: The peer call that asks a member for its event log: elections and membership changes.
EVENT_LOG: Final = "story"
#: The peer call that asks the leader to transfer leadership.
LEAD: Final = "lead"
#: The peer call that asks a member for its metrics and health.
EXAMINE: Final = "examine"
#: Seconds that a member may take to respond to a peer call.
MEMBER_TIMEOUT_S: Final = 2.0
#: Seconds that a leader may take to hand over its leadership.
TRANSFER_TIMEOUT_S: Final = 15.0


class OverviewService:
    """The gRPC Overview service: the members' status, statistics and logs; leader transfer.

    `status` describes this member as Maintenance.Status does. `console_url` says where this member
    serves the web console, if it does.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        peers: Peers,
        access: Access,
        *,
        event_log: EventLog,
        statistics_history: StatisticsHistory,
        leader: LeaderParts,
        status: Callable[[], bytes],
        console_url: Callable[[], str],
    ) -> None:
        self._local = local
        self._applier = applier
        self._peers = peers
        self._access = access
        self._event_log = event_log
        self._statistics_history = statistics_history
        self._leader = leader
        self._status = status
        self._console_url = console_url
        self._tasks = CallTasks()
        peers.serve(STATUS, self._serve_status)
        peers.serve(EVENT_LOG, self._serve_event_log)
        peers.serve(LEAD, self._serve_move_leader)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {
            methods.OVERVIEW_MEMBERS: self.members,
            methods.OVERVIEW_RECENT: self.recent,
            methods.OVERVIEW_LOG: self.log,
            methods.OVERVIEW_CODES: self.codes,
            methods.OVERVIEW_MOVE_LEADER: self.move_leader,
        }

    async def _serve_status(self, _payload: bytes) -> bytes:
        return pb.MemberStatus(
            status=rpc.StatusResponse.FromString(self._status()),
            version=VERSION,
            build=build(),
            level=self._local.level,
            highest_level=HIGHEST,
            holds_level=self._local.config.hold_level,
            log_stalled=self._leader.leadership.disks.log.is_stalled,
            console_url=self._console_url(),
        ).SerializeToString()

    def members(self, call: Call, _payload: bytes) -> None:
        """Collect and return the status of each member."""
        self._access.require_user(call, "members")
        timeout = MEMBER_TIMEOUT_S
        if call.deadline is not None:
            # Wait for at most half of the caller's remaining time, so that the caller gets the
            # status of the other members even if one does not respond.
            timeout = min(timeout, (call.deadline - asyncio.get_running_loop().time()) / 2)

        async def work() -> None:
            members = self._local.membership.in_order()
            found = await asyncio.gather(*(self._fetch_status(each, timeout) for each in members))
            response = pb.MembersResponse(members=found)
            call.reply(self._applier.present_header() + response.SerializeToString())

        self._tasks.run_while_wanted(call, work())

    async def _fetch_status(self, member: Member, seconds: float) -> pb.MemberStatus:
        found = pb.MemberStatus()
        try:
            found.ParseFromString(await self._peers.call(member.id, STATUS, b"", seconds))
        except RpcError as error:
            found.error = self._peers.failure(member.id) or error.message
        found.member.CopyFrom(message_of(member))
        return found

    async def _serve_event_log(self, _payload: bytes) -> bytes:
        lines = self._event_log.lines
        found = (pb.LogLine(time_ns=line.time_ns, text=line.text) for line in lines)
        return pb.LogResponse(lines=found).SerializeToString()

    def log(self, call: Call, payload: bytes) -> None:
        """Return what the members have logged about elections and each other."""
        self._access.require_user(call, "log")
        limit = decode(pb.LogRequest, payload).limit

        async def work() -> None:
            response = pb.LogResponse()
            members = self._local.membership.in_order()
            await asyncio.gather(*(self._fetch_event_log(member, response) for member in members))
            response.lines.sort(key=lambda line: line.time_ns)
            if limit > 0:
                del response.lines[:-limit]
            call.reply(self._applier.present_header() + response.SerializeToString())

        self._tasks.run_while_wanted(call, work())

    async def _fetch_event_log(self, member: Member, response: pb.LogResponse) -> None:
        """Fetch a member's event log and add its lines to the response."""
        name = self._peers.name_of(member.id)
        try:
            said = pb.LogResponse.FromString(
                await self._peers.call(member.id, EVENT_LOG, b"", MEMBER_TIMEOUT_S)
            )
        except RpcError:
            response.silent.append(name)
            return
        for line in said.lines:
            response.lines.add(time_ns=line.time_ns, member=member.id, name=name, text=line.text)

    def codes(self, call: Call, _payload: bytes) -> None:
        """Return the names behind the codes in this member's metrics that the caller may see."""
        self._access.require_user(call, "codes")

        async def work() -> None:
            metrics = ""
            # A member without listeners has no metrics.
            with suppress(RpcError):
                metrics = json.loads(await self._peers.respond(EXAMINE, b""))["metrics"]
            caller = self._access.require_user(call, "codes")
            grants = self._applier.auth.grants_of(caller) if caller else None
            secret = self._applier.auth.shared_secret()
            response = pb.CodesResponse()
            for label, name in sorted(private_labels(metrics)):
                if (
                    grants is None
                    or grants.is_root
                    or (label == "prefix" and _may_read(grants, name))
                ):
                    response.codes.add(code=code_of(secret, name), name=name)
            call.reply(self._applier.present_header() + response.SerializeToString())

        self._tasks.run_while_wanted(call, work())

    def move_leader(self, call: Call, payload: bytes) -> None:
        """Transfer leadership, through the leader if that is another member."""
        decode(rpc.MoveLeaderRequest, payload)
        self._access.require_admin(call, "move_leader")

        async def work() -> None:
            await self._peers.retry_at_leader(LEAD, payload, TRANSFER_TIMEOUT_S)
            call.reply(b"")

        self._tasks.run(call, work())

    async def _serve_move_leader(self, payload: bytes) -> bytes:
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        await self._leader.move_leader(rpc.MoveLeaderRequest.FromString(payload).targetID)
        return b""

    def recent(self, call: Call, _payload: bytes) -> bytes:
        """Return this member's statistics of the last hour, and the changes of leader."""
        self._access.require_user(call, "recent")
        recent = self._statistics_history
        response = pb.RecentResponse(step_seconds=int(STEP_S))
        for sample in recent.samples:
            response.samples.add(
                time_ns=sample.time_ns,
                reads=_message(sample.reads),
                writes=_message(sample.writes),
                db_size=sample.size,
            )
        for election in recent.elections:
            response.elections.add(
                time_ns=election.time_ns,
                leader=election.leader,
                name=self._peers.name_of(election.leader),
                term=election.term,
            )
        return self._applier.present_header() + response.SerializeToString()


def _message(load: Load) -> pb.Load:
    return pb.Load(
        requests=load.requests,
        median_us=round(load.median * 1e6),
        slowest_us=round(load.slowest * 1e6),
    )


def _may_read(grants: Grants, label: str) -> bool:
    prefix = prefix_of(label)
    return grants.read.covers(prefix or b"\0", prefix_end(prefix))
