"""A command on its way through the log, and a batch of them."""

from typing import Final, NamedTuple

from pykvd.cluster.node.responder import Responder
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import Command, Request
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.operations import DeleteOp, TxnOp

#: Cost of a command beside its bytes.
COMMAND_COST: Final = 256
#: The same for a command with ranges of keys, until its client's commands were timed.
RANGES_COST: Final = 4096
#: Looking up a member of an enumeration is slow in Python 3.11.
_PUT: Final = Command.PUT


def cost_of(request: Request) -> int:
    """The cost of a command beside its bytes."""
    if isinstance(request, TxnOp):
        return COMMAND_COST if request.single_keys else RANGES_COST
    return RANGES_COST if isinstance(request, DeleteOp) and request.range_end else COMMAND_COST


class Proposal:
    """A command to replicate; `since` is a time at most a tick before it arrived."""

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
        #: The envelope of the request, if it has one; `payload` is then the whole envelope.
        self.write = write
        self.request = request
        self.responder = responder
        self.as_leader = as_leader
        self.caller = caller
        self.since = since
        #: The address of the client that waits for it; empty if the server itself does.
        self.peer: str = getattr(responder, "peer", "")
        self.cost = len(payload) + (COMMAND_COST if command is _PUT else cost_of(request))
        if caller is not None:
            self.cost += len(caller.user.encode())
        #: Bytes of stored values that it writes again. They fill an entry, but no queue.
        self.copied = 0


class InFlightBatch(NamedTuple):
    """A batch in flight; the times are on the loop's clock."""

    begun: float
    """When its first command was proposed."""
    sent: float
    """When Raft was given the batch."""
    term: int
    """The term of the leader that Raft gave it to."""
    proposals: list[Proposal]
    others: int
    """`Proposals` had seen this many bytes of other members' entries; -1 unless it left alone."""
    cost: int
    """The cost of its commands."""
