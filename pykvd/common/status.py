"""gRPC status codes, and the exception that carries one to the client."""

from enum import IntEnum

#: Text of a refusal with UNAVAILABLE that has changed nothing; another member may take the call.
AUDIT_STALLED = "pykvd: the audit log of this member cannot be written"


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

    def __init__(self, code: int, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return f"{Code(self.code).name if self.code in _CODES else self.code}: {self.message}"
