"""The Lease service."""

import asyncio
from collections.abc import Generator, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.keep_alive import KEEP_ALIVE, KeepAliveStream
from pykvd.api.v3.read_scheduler import ReadScheduler, ResponseBuilder, check_still_wanted
from pykvd.api.v3.renewals import Renewals
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.cluster.node.responder import FutureResponder
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.cluster.space.admission import Space
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.protowire import (
    LEASE_STATUS_ID,
    LEASES_LEASE,
    delimited,
    varint,
)
from pykvd.common.steps import ITEM_BYTES, STEP, Budget, Work, joined
from pykvd.net.transport import Call, Stream, StreamHandler, StreamReceiver, UnaryHandler
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply import lease_ttl
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.lessor import Lease

#: The peer call that asks the leader for a lease's remaining time.
TIME_TO_LIVE = "lease-time-to-live"
#: etcd's bookkeeping cost of a lease against the quota, in bytes.
LEASE_COST = 64
#: Up to this many keys of a lease are listed at once; a task would cost more than the list itself.
_LISTED_AT_ONCE = STEP // 4


class LeaseIds:
    """Generates ids for leases whose clients give none, from the member id and a counter."""

    def __init__(self, member_id: int, first: int) -> None:
        self._next = (member_id & 0xFFFF) << 48 | first & (1 << 47) - 1

    def __call__(self) -> int:
        """Return a new positive lease id."""
        self._next += 1
        return self._next & (1 << 63) - 1 or self()


class LeaseService:
    """The gRPC Lease service: grants, revokes, renews, inspects and lists leases."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        reads: LocalReads,
        peers: Peers,
        space: Space,
        access: Access,
    ) -> None:
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._reads = reads
        self._peers = peers
        self._access = access
        self._permissions = applier.permissions
        self._space = space
        self._lessor = applier.lessor
        self._new_id = LeaseIds(local.member_id, local.first_number)
        self._now = asyncio.get_running_loop().time
        self._tasks = CallTasks()
        self._read_scheduler = ReadScheduler(local.machine.stopwatch)
        self.renewals = Renewals(local, applier, peers, reads)
        peers.serve(TIME_TO_LIVE, self._serve_time_to_live)
        peers.serve(KEEP_ALIVE, self._serve_keep_alive)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            methods.LEASE_GRANT.path: self.grant,
            methods.LEASE_REVOKE.path: self.revoke,
            methods.LEASE_TIME_TO_LIVE.path: self.time_to_live,
            methods.LEASE_LEASES.path: self.leases,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """The service's streaming methods by path."""
        return {methods.LEASE_KEEP_ALIVE.path: self.keep_alive}

    def grant(
        self, call: Call, payload: bytes, write: WriteRequest | None = None, *, fits: bool = False
    ) -> None:
        """Propose a lease, with a new id if the request has id 0.

        `fits` is true if the request has already waited for room in the quota.
        """
        request = decode(rpc.LeaseGrantRequest, payload)
        if not (fits or self._space.has_room(LEASE_COST) or self._space.admit(LEASE_COST)):
            again = partial(self.grant, call, payload, write, fits=True)
            self._tasks.run(call, self._space.write_later(call, LEASE_COST, again))
            return
        caller = self._access.require_user(call, "lease_grant")
        self._proposals.admission.check_size(payload, caller)
        request.ID = request.ID or self._unused_id()
        self.settle_ttl(request)
        payload = request.SerializeToString()
        if write is not None:
            write.request = payload
        self._proposals.propose(Command.LEASE_GRANT, payload, request, call, caller, write=write)

    def _unused_id(self) -> int:
        lease_id = self._new_id()
        while lease_id in self._lessor.leases:
            lease_id = self._new_id()
        return lease_id

    def settle_ttl(self, request: rpc.LeaseGrantRequest) -> None:
        """Decide the TTL of a lease that this member is about to propose."""
        lease_ttl.settle_ttl(request, self._local.config.min_lease_ttl)

    def revoke(self, call: Call, payload: bytes, write: WriteRequest | None = None) -> None:
        """Propose the revocation of a lease."""
        request = decode(rpc.LeaseRevokeRequest, payload)
        caller = self._access.require_user(call, "lease_revoke")
        self._proposals.admission.check_size(payload, caller)
        self._proposals.propose(Command.LEASE_REVOKE, payload, request, call, caller, write=write)

    def time_to_live(self, call: Call, payload: bytes) -> bytes | None:
        """Return the remaining seconds of a lease, from the leader, and its keys if requested."""
        request = decode(rpc.LeaseTimeToLiveRequest, payload)
        self._access.require_user(call, "lease_time_to_live")
        lease = self._lessor.leases.get(request.ID) if self._local.is_leader else None
        if lease is None or (request.keys and not self._may_list_at_once(lease)):
            self._tasks.run(call, self._ask_time_to_live(call, payload))
            return None
        response = self._applier.present_header() + self._time_to_live(request.ID)
        if request.keys:
            self._access.permit(
                call, "lease_time_to_live", self._permissions.check_reads, lease.keys
            )
            response += _encode_keys(sorted(lease.keys))
        return response

    def _may_list_at_once(self, lease: Lease) -> bool:
        """Whether this member can list a lease's keys at once, in one turn of the event loop.

        The keys must be few and short, no write may be half applied, and the member must be a
        leader that knows that its leases are up to date.
        """
        return (
            len(lease.keys) <= _LISTED_AT_ONCE
            and sum(map(len, lease.keys)) <= _LISTED_AT_ONCE * ITEM_BYTES
            and self._reads.is_between_writes
            and self._local.renews_leases(self._now())
        )

    async def _ask_time_to_live(self, call: Call, payload: bytes) -> None:
        response = await self._peers.retry_at_leader(TIME_TO_LIVE, payload)
        if self._applier.auth.enabled:
            # Check read permission on the keys in the leader's response: this member's copy of the
            # lease may have different keys.
            keys = rpc.LeaseTimeToLiveResponse.FromString(response).keys
            caller = self._access.require_user(call, "lease_time_to_live")
            await self._read_scheduler.run(
                self._check_reads(call, "lease_time_to_live", keys),
                lambda _: None,
                lambda: check_still_wanted(self._access, call, caller),
            )
        reply = ResponseBuilder(call)
        reply.add([self._applier.present_header(), response])
        reply.reply()

    async def _serve_time_to_live(self, payload: bytes) -> bytes:
        self._check_leads()
        request = decode(rpc.LeaseTimeToLiveRequest, payload)
        await self._catch_up_if_unsure(request.ID)
        # Check leadership again after the wait: only the leader's lease clocks are valid.
        self._check_leads()
        if not request.keys:
            return self._time_to_live(request.ID)
        keys: Iterable[list[bytes]] = ()

        def read() -> bytes:
            nonlocal keys
            if lease := self._lessor.leases.get(request.ID):
                keys = lease.copied_portions(STEP)
            return self._time_to_live(request.ID)

        later = FutureResponder()
        fields = self._reads.between_writes(later, read)
        steps = _with_keys(await later.wait() if fields is None else fields, keys)
        return await self._read_scheduler.run(steps, lambda _: None, lambda: None)

    async def _catch_up_if_unsure(self, lease_id: int) -> None:
        """Apply all committed entries before answering that a lease does or does not exist.

        A leader with a slow disk may apply a grant later than the follower that answered it, and a
        new leader may still have to apply a revoke of the previous one. The barrier also confirms
        a leader that has not heard from a majority lately.
        """
        if lease_id not in self._lessor.leases or not self._local.renews_leases(self._now()):
            await self._reads.read_barrier()

    async def _serve_keep_alive(self, payload: bytes) -> bytes:
        """Renew a lease for a peer's LeaseKeepAliveRequest; return the new TTL in decimal."""
        self._check_leads()
        lease_id = decode(rpc.LeaseKeepAliveRequest, payload).ID
        self.renewals.extend_on_arrival(lease_id)
        await self._catch_up_if_unsure(lease_id)
        # Check leadership again after the wait: only the leader's lease clocks are valid.
        self._check_leads()
        return b"%d" % await self._renew(lease_id)

    async def _renew(self, lease_id: int) -> int:
        """Renew a lease on the leader; returns the new TTL, 0 if it is gone.

        If a remaining time was recorded, or is being recorded, the log first has to drop it: after
        a crash the shorter time must not come back. Renewing a frozen lease ends a migration, so it
        goes through the log too.
        """
        ttl = self._lessor.renew(lease_id, self._now())
        while ttl and (covers := self._local.covers_renewal) and not await covers(lease_id):
            # The response must wait until the renewal would survive a restart, and the disk is
            # stalled. Renew the lease again meanwhile, so that it does not expire while its client
            # waits.
            ttl = self._lessor.extend(lease_id, self._now())
        lease = self._lessor.leases.get(lease_id)
        if not ttl or lease is None or not (lease.recorded or self._lessor.frozen):
            return ttl
        checkpoint = rpc.LeaseCheckpoint(ID=lease_id, remaining_TTL=0)
        command = rpc.LeaseCheckpointRequest(checkpoints=[checkpoint])
        recorded = FutureResponder()
        payload = command.SerializeToString()
        # Propose the checkpoint only as leader: after a change of leader, this member's remaining
        # time is stale.
        self._proposals.propose(
            Command.LEASE_CHECKPOINT, payload, command, recorded, as_leader=True
        )
        try:
            await recorded.wait()
        except RpcError as error:
            if error.code == Failure.NOT_LEADER.code:
                raise Failure.NO_LEADER.error() from None
            raise
        return ttl if lease_id in self._lessor.leases else 0

    def _check_leads(self) -> None:
        if not self._local.is_leader:
            raise Failure.NO_LEADER.error()

    def _time_to_live(self, lease_id: int) -> bytes:
        """Encode a LeaseTimeToLiveResponse without its header and keys."""
        response = rpc.LeaseTimeToLiveResponse(ID=lease_id, TTL=-1)
        if lease := self._lessor.leases.get(lease_id):
            response.TTL = self._lessor.remaining(lease_id, self._now())
            response.grantedTTL = lease.ttl
        return response.SerializeToString()

    def leases(self, call: Call, _payload: bytes) -> bytes | None:
        """List all leases, the soonest to expire first."""
        caller = self._access.require_user(call, "lease_leases")
        steps = self._list(call, list(self._lessor.leases), self._lessor.by_expiry(STEP))
        if len(self._lessor.leases) <= STEP and not self._applier.auth.enabled:
            return self._applier.present_header() + b"".join(chain.from_iterable(steps))
        self._tasks.run(call, self._respond_in_slices(call, caller, steps))
        return None

    def _list(
        self, call: Call, lease_ids: list[int], by_expiry: Iterator[list[int]]
    ) -> Generator[list[bytes], None, None]:
        """The leases of a LeaseLeasesResponse that the caller may see, in bounded steps."""
        for start in range(0, len(lease_ids), STEP):
            for keys in self._unsure_reads(call, lease_ids[start : start + STEP]):
                yield from self._check_reads(call, "lease_leases", list(keys))
            yield []
        for some in by_expiry:
            yield [_status(lease_id) for lease_id in some]

    def _unsure_reads(self, call: Call, lease_ids: list[int]) -> list[set[bytes]]:
        found: list[set[bytes]] = []
        self._access.permit(
            call,
            "lease_leases",
            lambda caller: found.extend(self._permissions.unsure_reads(caller, lease_ids)),
        )
        return found

    def _check_reads(
        self, call: Call, action: str, keys: Sequence[bytes]
    ) -> Generator[list[bytes], None, None]:
        check = self._permissions.check_reads
        for start in range(0, len(keys), STEP):
            self._access.permit(call, action, check, keys[start : start + STEP])
            yield []

    async def _respond_in_slices(
        self, call: Call, caller: Caller, steps: Generator[list[bytes], None, None]
    ) -> None:
        response = ResponseBuilder(call)
        response.add([self._applier.present_header()])
        await self._read_scheduler.run(
            steps, response.add, lambda: check_still_wanted(self._access, call, caller)
        )
        response.reply()

    def keep_alive(self, stream: Stream) -> StreamReceiver:
        """Serve a keep-alive stream, which renews a lease and responds once for each request."""
        return KeepAliveStream(
            self._local,
            self._applier,
            self._peers,
            self._reads,
            self._access,
            self.renewals,
            stream,
        )


def _with_keys(fields: bytes, keys: Iterable[list[bytes]]) -> Work[bytes]:
    """Append portions of keys to the other fields of a LeaseTimeToLiveResponse."""
    pieces = [fields]
    for some in keys:
        pieces.append(_encode_keys(some))
        yield
    return (yield from joined(pieces, Budget(STEP)))


def _encode_keys(keys: list[bytes]) -> bytes:
    """Encode keys as fields of a LeaseTimeToLiveResponse."""
    return rpc.LeaseTimeToLiveResponse(keys=keys).SerializeToString()


def _status(lease_id: int) -> bytes:
    """Encode a lease id as one LeaseStatus field of a LeaseLeasesResponse."""
    return delimited(LEASES_LEASE, LEASE_STATUS_ID + varint(lease_id))
