"""The Cluster service."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, nullcontext

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.autopilot.changes import NO_MAJORITY
from pykvd.cluster.node.disks import WatchedFile
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.quorum_check import PROBE_S
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.reconfigurer import Reconfigurer
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.files import layout
from pykvd.common.files.oserrors import opening
from pykvd.common.status import DISK_STALLED
from pykvd.config.urls import parse_urls
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import RawNode
from pykvd.store.apply.applier import Applier
from pykvd.store.datadir.directory import record_leaving
from pykvd.store.membership import Action, Member, member_id

#: A learner may vote when it has this share of the leader's log (etcd's figure).
READY_SHARE = 0.9
#: The size limit of one member's peer URLs: half of the header bytes that a peer accepts.
URLS_BYTES = 32 << 10
#: The peer call that asks the leader to promote a learner.
PROMOTE = "promote"


class ClusterService:
    """The gRPC Cluster service: adds, removes, updates, promotes and lists members."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        peers: Peers,
        access: Access,
        *,
        reconfigurer: Reconfigurer,
        raft: RawNode,
        log: WatchedFile,
    ) -> None:
        self._local = local
        self._applier = applier
        self._reads = reads
        self._peers = peers
        self._access = access
        self._reconfigurer = reconfigurer
        self._raft = raft
        self._log = log
        self._membership = local.membership
        self._strict = local.config.strict_reconfig
        self._tasks = CallTasks()
        peers.serve(PROMOTE, self._serve_promote)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            methods.MEMBER_ADD.path: self.member_add,
            methods.MEMBER_REMOVE.path: self.member_remove,
            methods.MEMBER_UPDATE.path: self.member_update,
            methods.MEMBER_PROMOTE.path: self.member_promote,
            methods.MEMBER_LIST.path: self.member_list,
        }

    def _admit(self, call: Call, what: str) -> None:
        self._access.require_admin(call, what)
        # Refuse the membership change while this member's disk is stalled: the member would never
        # apply the change, and so could not respond.
        if self._log.is_stalled and not self._local.alone:
            raise RpcError(Code.UNAVAILABLE, DISK_STALLED)

    def member_add(self, call: Call, payload: bytes) -> None:
        """Add a voter or a learner, if the enlarged cluster still has a working majority."""
        request = decode(rpc.MemberAddRequest, payload)
        urls = _fitting(_checked_urls(request.peerURLs))
        self._admit(call, "member_add")
        identity = member_id(urls, str(time.time_ns()))
        member = Member(identity, "", urls, is_learner=request.isLearner)

        async def add() -> None:
            await self._reconfigurer.change(Action.ADD, member, strict=self._strict)
            response = rpc.MemberAddResponse(member=message_of(member), members=self._messages())
            call.reply(self._applier.header.at(0) + response.SerializeToString())

        self._tasks.run_while_wanted(call, add())

    def member_remove(self, call: Call, payload: bytes) -> None:
        """Remove a member, if the others still have a working majority without it."""
        identity = decode(rpc.MemberRemoveRequest, payload).ID
        self._admit(call, "member_remove")
        member = Member(identity, "", ())

        async def remove() -> None:
            async with self._leaving() if identity == self._local.member_id else nullcontext():
                await self._reconfigurer.change(Action.REMOVE, member, strict=self._strict)
            response = rpc.MemberRemoveResponse(members=self._messages())
            call.reply(self._applier.header.at(0) + response.SerializeToString())

        self._tasks.run_while_wanted(call, remove())

    @asynccontextmanager
    async def _leaving(self) -> AsyncIterator[None]:
        """Record on disk that this member is leaving, so that the fact outlasts a restart.

        The file is written before the removal is proposed, because the removal stops this member.
        """
        try:
            async with asyncio.timeout(max(PROBE_S, self._local.config.election_timeout)):
                await asyncio.to_thread(record_leaving, self._local.directory)
        except TimeoutError:
            raise RpcError(Code.UNAVAILABLE, DISK_STALLED) from None
        except OSError as error:
            text = f"pykvd: {opening(error)}: remove this member through another one"
            raise RpcError(Code.FAILED_PRECONDITION, text) from None
        try:
            yield
        except RpcError as error:
            if Failure.of(error) in NO_MAJORITY:
                left = self._local.directory / layout.LEFT
                await asyncio.to_thread(left.unlink, missing_ok=True)
            raise

    def member_update(self, call: Call, payload: bytes) -> None:
        """Give a member new peer URLs."""
        request = decode(rpc.MemberUpdateRequest, payload)
        self._admit(call, "member_update")
        member = Member(request.ID, "", _fitting(tuple(sorted(request.peerURLs))))

        async def update() -> None:
            await self._reconfigurer.change(Action.UPDATE, member)
            response = rpc.MemberUpdateResponse(members=self._messages())
            call.reply(self._applier.header.at(0) + response.SerializeToString())

        self._tasks.run_while_wanted(call, update())

    def member_promote(self, call: Call, payload: bytes) -> None:
        """Make a learner a voter once it has caught up; the leader knows whether it has."""
        self._admit(call, "member_promote")

        async def promote() -> None:
            await self._promote(payload)
            response = rpc.MemberPromoteResponse(members=self._messages())
            call.reply(self._applier.header.at(0) + response.SerializeToString())

        self._tasks.run_while_wanted(call, promote())

    async def _promote(self, payload: bytes) -> None:
        identity = decode(rpc.MemberPromoteRequest, payload).ID
        was_voter = await self._is_voter(identity)
        try:
            await self._peers.retry_at_leader(PROMOTE, payload)
        except RpcError as error:
            # A retried promotion is refused if an earlier leader has already carried it out. That
            # counts as success.
            if error.code == Code.UNAVAILABLE or was_voter or not await self._is_voter(identity):
                raise
        # Wait until this member has applied the change too.
        await self._reads.read_barrier()

    async def _is_voter(self, identity: int) -> bool:
        await self._reads.read_barrier()
        return any(each.id == identity for each in self._membership.voters)

    async def _serve_promote(self, payload: bytes) -> bytes:
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()
        identity = decode(rpc.MemberPromoteRequest, payload).ID
        status = self._raft.status()
        member = self._membership.members.get(identity)
        if member is not None and member.is_learner:
            progress = status.progress.get(identity)
            if progress is None or progress.match < READY_SHARE * status.last_index:
                # A new leader may not know the learner's progress yet; NO_LEADER makes the caller
                # retry.
                led = asyncio.get_running_loop().time() - self._local.term_began
                is_new = led < self._local.config.election_timeout
                is_early = is_new and self._peers.connected_since(identity) is not None
                raise (Failure.NO_LEADER if is_early else Failure.LEARNER_NOT_READY).error()
        learner = Member(identity, "", ())
        await self._reconfigurer.change(Action.PROMOTE, learner, strict=self._strict)
        return b""

    def member_list(self, call: Call, payload: bytes) -> bytes | None:
        """List the members by id; the header carries no revision, as etcd's."""
        request = decode(rpc.MemberListRequest, payload)
        self._access.require_user(call, "member_list")
        return self._reads.read(call, self._list) if request.linearizable else self._list()

    def _list(self) -> bytes:
        response = rpc.MemberListResponse(members=self._messages())
        return self._applier.header.at(0) + response.SerializeToString()

    def _messages(self) -> list[rpc.Member]:
        return [message_of(member) for member in self._membership.in_order()]


def _checked_urls(urls: Iterable[str]) -> tuple[str, ...]:
    """Return the peer URLs sorted; raise RpcError if there is none or one is invalid."""
    try:
        parsed = parse_urls(",".join(urls))
    except ValueError:
        raise Failure.BAD_MEMBER_URLS.error() from None
    if not parsed:
        raise Failure.BAD_MEMBER_URLS.error()
    return tuple(sorted(str(url) for url in parsed))


def _fitting(urls: tuple[str, ...]) -> tuple[str, ...]:
    """Return peer URLs if they fit into the header that a member sends to its peers.

    Raises RpcError if they are too long or contain unprintable characters.
    """
    header = ",".join(urls)
    if len(header.encode()) > URLS_BYTES:
        raise Failure.REQUEST_TOO_LARGE.error()
    if not header.isprintable() or header != header.strip():
        raise Failure.BAD_MEMBER_URLS.error()
    return urls


def message_of(member: Member) -> rpc.Member:
    """Convert a member to its protobuf message."""
    return rpc.Member(
        ID=member.id,
        name=member.name,
        peerURLs=member.peer_urls,
        clientURLs=member.client_urls,
        isLearner=member.is_learner,
    )
