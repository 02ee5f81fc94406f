"""A proposed command, a batch of such commands, and the limits for admitting a command.

The *cost* of a command, in bytes, stands for the work that it causes: its size plus a fixed amount.
Entries and queues are limited by cost.
"""

from typing import Final, NamedTuple

from pykvd.cluster.node.observation.audit import check_log
from pykvd.cluster.node.responder import Responder
from pykvd.common.etcd.errors import Failure
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import Command, Request
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.backend.backend import Backend
from pykvd.store.mvcc.operations import DeleteOp, TxnOp

#: The bytes that are added to a command's size, to account for the fixed work of any command.
COMMAND_COST: Final = 256
#: The bytes that are added to the size of a command with key ranges, which may touch many keys.
#: This guess holds until the commands of its client were timed.
RANGES_COST: Final = 4096
#: Command.PUT as a constant, because looking up a member of an enumeration is slow in Python 3.11.
_PUT: Final = Command.PUT
#: Writes are refused while more than this many bytes of changes are not yet committed to the store.
UNCOMMITTED_BYTES_MAX: Final = 256 << 20
#: Proposals are slowed down above this many uncommitted bytes, so that writes are seldom refused.
UNCOMMITTED_BYTES_SLOW = UNCOMMITTED_BYTES_MAX // 2
#: Bytes beside the request that etcd counts against --max-request-bytes.
ENVELOPE_BYTES: Final = 18
#: Bytes beside the user's name that etcd counts against --max-request-bytes for an authenticated
#: caller.
SIGNATURE_BYTES: Final = 4


def cost_of(request: Request) -> int:
    """Return the bytes to add to a command's size for its work; more if it has key ranges."""
    if isinstance(request, TxnOp):
        return COMMAND_COST if request.single_keys else RANGES_COST
    return RANGES_COST if isinstance(request, DeleteOp) and request.range_end else COMMAND_COST


class Proposal:
    """One command that waits to be replicated and applied, with the caller that gets its outcome.

    `since` is a time at most a tick before the command arrived.
    """

    __slots__ = (
        "as_leader",
        "caller",
        "command",
        "copied",
        "cost",
        "payload",
        "peer",
        "request",
        "responder",
        "since",
        "write",
    )

    def __init__(
        self,
        command: Command,
        payload: bytes,
        request: Request,
        responder: Responder,
        as_leader: bool,
        caller: Identity | None,
        since: float,
        write: WriteRequest | None = None,
    ) -> None:
        self.command = command
        self.payload = payload
        #: The `WriteRequest` that wraps the command with an id, so that a client can retry it
        #: safely; None without one. `payload` is then the whole encoded wrapper.
        self.write = write
        self.request = request
        self.responder = responder
        self.as_leader = as_leader
        self.caller = caller
        self.since = since
        #: The address of the client that waits for the command; empty for the server's own
        #: commands.
        self.peer: str = getattr(responder, "peer", "")
        self.cost = len(payload) + (COMMAND_COST if command is _PUT else cost_of(request))
        if caller is not None:
            self.cost += len(caller.user.encode())
        #: The bytes of stored values that the command copies. They count towards the size limit of
        #: a Raft entry, but not towards the limits on queued commands.
        self.copied = 0


class InFlightBatch(NamedTuple):
    """A batch of commands that was given to Raft and is not applied yet; times are loop times."""

    begun: float
    """When the batch's first command was proposed."""
    sent: float
    """When Raft was given the batch."""
    term: int
    """The term of the leader to which Raft gave the batch."""
    proposals: list[Proposal]
    others: int
    """`Proposals._others` when the batch was sent; -1 if another batch was in flight then."""
    cost: int
    """The total cost of the batch's commands, in bytes."""


class Admission:
    """Refuses writes that exceed --max-request-bytes, or that come while the store lags."""

    def __init__(self, max_request_bytes: int, backend: Backend, *, audited: bool = False) -> None:
        self._audited = audited
        self.largest = max_request_bytes
        self._most = max_request_bytes - ENVELOPE_BYTES
        self._backend = backend

    @property
    def store_lags(self) -> bool:
        """Whether so many changes await the store's commit that proposals should slow down."""
        return self._backend.uncommitted_bytes > UNCOMMITTED_BYTES_SLOW

    def check_size(self, payload: bytes, caller: Identity | None = None) -> None:
        """Raise RpcError if a request is too large, or the store or the audit log lags."""
        size = len(payload)
        if caller is not None:
            size += len(caller.user) + SIGNATURE_BYTES
        if size > self._most:
            raise Failure.REQUEST_TOO_LARGE.error()
        if self._backend.uncommitted_bytes > UNCOMMITTED_BYTES_MAX:
            raise Failure.TOO_MANY_REQUESTS.error()
        if self._audited:
            check_log()
