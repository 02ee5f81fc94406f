"""A client's stream of lease renewals."""

import asyncio
from collections import deque

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.renewals import Renewals
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import CALLS_AT_ONCE, Peers
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.common import memory
from pykvd.common.cycles import drop_cancellation
from pykvd.common.etcd.protowire import LEASE_ID_FIELD, LEASE_TTL_FIELD, varint
from pykvd.common.logs import get_logger
from pykvd.net.transport import Stream
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier

#: The peer call that asks the leader for a renewal.
KEEP_ALIVE = "lease-keep-alive"

_log = get_logger("lease")


class KeepAliveStream:
    """Serves one LeaseKeepAlive stream, and sends its responses in the order of the requests.

    At a follower at most CALLS_AT_ONCE renewals wait for the leader; then the client has to wait.
    So this stream never delays a renewal of another stream by more than that many calls.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        peers: Peers,
        reads: LocalReads,
        access: Access,
        renewals: Renewals,
        stream: Stream,
    ) -> None:
        self._local = local
        self._applier = applier
        self._peers = peers
        self._reads = reads
        self._access = access
        self._from_memory = renewals
        self._stream = stream
        self._renewals: deque[_Renewal] = deque()
        #: The renewals that are not yet forwarded to the leader, each with its lease id and caller.
        self._unforwarded: deque[tuple[int, Caller, _Renewal]] = deque()
        self._half_closed = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._now = asyncio.get_running_loop().time
        # Clients send the same request again and again, so cache the last request, its lease id,
        # and the id as it is encoded in a response.
        self._request: bytes | None = None
        self._lease_id = 0
        self._identity = b""

    def message_received(self, message: bytes) -> None:
        """Renew the requested lease here if this member leads, else forward it to the leader."""
        if message != self._request:
            self._lease_id = lease_id = decode(rpc.LeaseKeepAliveRequest, message).ID
            self._identity = LEASE_ID_FIELD + varint(lease_id) if lease_id else b""
            self._request = message
        lease_id = self._lease_id
        start = self._applier.present_header() + self._identity
        caller: Caller = None
        if self._applier.auth.enabled:
            # A follower's auth state may lag, so it only identifies the user and leaves the
            # permission check to the leader.
            caller = self._permit(lease_id) if self._local.is_leader else self._user()
        ttl = self._from_memory.renew_here(lease_id)
        if ttl is not None:
            response = start + _ttl_field(ttl)
            if self._renewals:
                self._renewals.append(_Renewal(response, is_whole=True))
            else:
                self._stream.send(response)
            return
        renewal = _Renewal(start, is_whole=False)
        self._renewals.append(renewal)
        # Only a follower limits its concurrent renewals. A leader begins each at once, because the
        # client's lease must stay alive even while the disk stalls.
        if len(self._tasks) < CALLS_AT_ONCE or self._local.is_leader:
            self._ask(lease_id, caller, renewal)
            return
        if not self._unforwarded:
            self._stream.pause_reading()
        self._unforwarded.append((lease_id, caller, renewal))

    def _ask(self, lease_id: int, caller: Caller, renewal: "_Renewal") -> None:
        work = self._ask_leader(lease_id, caller, renewal)
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ask_next)

    def _ask_next(self, ended: asyncio.Task[None]) -> None:
        self._tasks.discard(ended)
        drop_cancellation(ended)
        if self._unforwarded and not self._stream.done:
            self._ask(*self._unforwarded.popleft())
            if not self._unforwarded:
                self._stream.resume_reading()

    def _user(self) -> Caller:
        return self._access.require_user(self._stream, "lease_keep_alive")

    def _permit(self, lease_id: int) -> Caller:
        """Check that the caller may write the lease's keys, which a renewal keeps alive."""
        self._user()
        check = self._applier.permissions.check_lease_writes
        return self._access.permit(self._stream, "lease_keep_alive", check, lease_id)

    async def _ask_leader(self, lease_id: int, caller: Caller, renewal: "_Renewal") -> None:
        try:
            deadline = self._now() + self._local.config.request_timeout
            ttl = await self._from_memory.forward(lease_id, caller)
            if ttl is None:
                ttl = await self._renew_singly(lease_id, deadline)
            renewal.response += _ttl_field(ttl)
            renewal.is_whole = True
            self._send_responses()
        except Exception:  # noqa: BLE001 - `memory.status` logs unexpected errors
            self._stream.finish(*memory.status(_log, "could not renew a lease"))

    async def _renew_singly(self, lease_id: int, deadline: float) -> int:
        seconds = self._peers.time_left(deadline)
        auth = self._applier.auth
        if auth.enabled and not auth.is_admin(self._user()):
            # A renewal that is forwarded on its own, outside a batch, does not tell the leader who
            # the caller is. So this member checks the permission itself, after catching up so that
            # it knows all keys of the lease.
            await self._reads.read_barrier()
            self._permit(lease_id)
        request = rpc.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
        return int(await self._peers.retry_at_leader(KEEP_ALIVE, request, seconds))

    def _send_responses(self) -> None:
        """Send the finished responses that no earlier request is still holding up."""
        while self._renewals and self._renewals[0].is_whole:
            self._stream.send(self._renewals.popleft().response)
        if self._half_closed and not self._renewals:
            self._stream.finish()

    def half_closed(self) -> None:
        """End the stream once the client's last request has its response."""
        self._half_closed = True
        self._send_responses()

    def closed(self) -> None:
        """Handle the client's disconnect."""
        self._unforwarded.clear()
        for task in self._tasks:
            task.cancel()

    def writable(self) -> None:
        """Do nothing: each request has only one response, so flow control holds none back."""


def _ttl_field(ttl: int) -> bytes:
    """Encode the TTL field of a LeaseKeepAliveResponse; omitting it says the lease is gone."""
    return LEASE_TTL_FIELD + varint(ttl) if ttl else b""


class _Renewal:
    """The response to a keep-alive request, which lacks the TTL until `is_whole` is set."""

    def __init__(self, response: bytes, *, is_whole: bool) -> None:
        self.response = response
        self.is_whole = is_whole
