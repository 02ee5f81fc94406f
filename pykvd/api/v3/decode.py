"""Parsing of request messages."""

from typing import TypeVar

from google.protobuf.message import DecodeError, Message

from pykvd.common import memory
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.nesting import NESTING_TEXT

M = TypeVar("M", bound=Message)

#: protobuf's error text for too deep nesting, which only nested transactions can cause.
_TOO_DEEP = "MaxDepth"


def decode(kind: type[M], payload: bytes) -> M:
    """Parse a request. Raises RpcError with grpc-go's text if it is malformed."""
    try:
        return kind.FromString(payload)
    except DecodeError as error:
        raise malformed(error) from None


def malformed(error: DecodeError) -> RpcError:
    """The API's error for a request that cannot be parsed."""
    if memory.note(error, "a request was not read"):
        return RpcError(Code.UNKNOWN, memory.TEXT)
    if _TOO_DEEP in str(error):
        return RpcError(Code.INVALID_ARGUMENT, NESTING_TEXT)
    return RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")
