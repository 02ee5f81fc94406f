"""gRPC status codes, and the exception that carries one to the client."""

from enum import IntEnum

#: The text of DEADLINE_EXCEEDED, as Go has it.
DEADLINE = "context deadline exceeded"

#: The start of the error text of a call that found no connection; the endpoint and the reason
#: follow.
CANNOT_CONNECT = "cannot connect to"

#: The end of the reason why a peer is unreachable, if connecting has timed out.
NO_ANSWER = "no answer"

#: The UNAVAILABLE text with which a member that cannot write its audit log refuses a call. Nothing
#: was changed, so the client may try another member.
AUDIT_STALLED = "pykvd: the audit log of this member cannot be written"
#: The text with which a member whose disk is stalled refuses a membership change, before any
#: effect.
DISK_STALLED = "pykvd: the disk of this member hangs: ask another member"

#: The start of the RESOURCE_EXHAUSTED text for a call that the server ended to free buffer memory.
#: If the call was a write, it may have taken effect.
BUFFERS_FULL = "too many unfinished requests and unread replies"

# The error texts of Writes, pykvd's gRPC service for writes that are safe to retry (ADR 20).
FORGOTTEN = "pykvd: the cluster no longer knows whether it has applied this write"
ANSWER_DROPPED = "pykvd: this write was carried out before, and its answer is not available"
HOLDER_IN_QUEUE = "pykvd: a lock or a similar recipe has a key among the items of the queue"
NOT_A_NUMBER = "pykvd: the value is not a decimal number of 64 bits"
OVERFLOW = "pykvd: the increment would overflow 64 bits"


class Code(IntEnum):
    """gRPC status codes (grpc/grpc doc/statuscodes.md)."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


_CODES = frozenset(Code)


class RpcError(Exception):
    """The failure of a call as the client sees it: a gRPC status code and a text."""

    def __init__(self, code: int, message: str, denied: tuple[bytes, bytes] | None = None) -> None:
        super().__init__(code, message)
        self.denied = denied
        """The key and the range end that the caller may not use, for the log; never sent."""
        self.code = code
        """The gRPC status code."""
        self.message = message
        """The text of the status."""

    def __str__(self) -> str:
        return f"{Code(self.code).name if self.code in _CODES else self.code}: {self.message}"
