"""Calls that a member makes to its own services on behalf of a client.

Locks and elections are built on other services and call them as the client itself could: with the
client's metadata and certificate name, so that the usual checks of permissions apply.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

from google.protobuf.message import Message

from pykvd.api.v3.calls import ClientEvent, LocalCall, LocalStream
from pykvd.common import cycles
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.net.transport import StreamHandler, UnaryHandler
from pykvd.net.transport.service import Caller
from pykvd.pb import rpc_pb2 as rpc

R = TypeVar("R", bound=Message)


WATCH_ENDED = "the watch has ended"
#: When a service calls another service in-process, errors with these codes reach the client
#: unchanged, because they describe the end of the client's own call. All other errors are reported
#: as UNKNOWN.
CONTEXT_CODES = frozenset({Code.CANCELLED, Code.DEADLINE_EXCEEDED})


class LocalClient:
    """Calls handlers by method path in the name of `caller`.

    Errors of inner calls become Unknown with the same text, as in etcd; only the codes of cancelled
    and expired calls stay.
    """

    def __init__(
        self,
        unary: Mapping[str, UnaryHandler],
        streams: Mapping[str, StreamHandler],
        caller: Caller,
    ) -> None:
        self._unary = unary
        self._streams = streams
        self._caller = caller

    async def call(self, path: str, request: Message, reply: type[R]) -> R:
        """Call a unary method and return its response; raises RpcError."""
        try:
            return await call_handler(self._unary[path], self._caller, request, reply)
        except RpcError as error:
            raise _inner_failure(error) from None

    @asynccontextmanager
    async def watch(
        self, request: rpc.WatchCreateRequest
    ) -> AsyncIterator[AsyncIterator[rpc.WatchResponse]]:
        """Run one watch; iterate over its responses (see `_Responses`)."""
        received: asyncio.Queue[ClientEvent] = asyncio.Queue()
        stream = LocalStream(self._caller, received.put_nowait)
        stream.start(self._streams[methods.WATCH.path])
        stream.request(rpc.WatchRequest(create_request=request).SerializeToString(), last=False)
        try:
            yield _Responses(stream, received)
        finally:
            stream.cancel()


class _Responses:
    """Iterates over an in-process watch's responses, after the one that confirms its creation.

    Iteration raises RpcError when the watch is refused or cancelled, but not for a compaction,
    which is an ordinary response.
    """

    def __init__(self, stream: LocalStream, received: asyncio.Queue[ClientEvent]) -> None:
        self._stream = stream
        self._received = received

    def __aiter__(self) -> "_Responses":
        return self

    async def __anext__(self) -> rpc.WatchResponse:
        while True:
            item = await self._received.get()
            if not isinstance(item, bytes):
                raise _inner_failure(item or RpcError(Code.UNKNOWN, WATCH_ENDED))
            self._stream.consumed(len(item))
            response = rpc.WatchResponse.FromString(item)
            if response.canceled and not response.compact_revision:
                raise RpcError(Code.UNKNOWN, response.cancel_reason)
            if not response.created:
                return response


async def call_handler(
    handler: UnaryHandler, caller: Caller, request: Message, reply: type[R]
) -> R:
    """Call a service's handler in the name of `caller`; return its response or raise RpcError."""
    response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
    call = LocalCall(caller, partial(_settle, response))
    call.run(handler, request.SerializeToString())
    try:
        return reply.FromString(await cycles.outcome(response))
    finally:
        call.abandon()


def _inner_failure(error: RpcError) -> RpcError:
    return error if error.code in CONTEXT_CODES else RpcError(Code.UNKNOWN, error.message)


def _settle(response: asyncio.Future[bytes], outcome: bytes | RpcError) -> None:
    if response.done():
        return
    if isinstance(outcome, bytes):
        response.set_result(outcome)
    else:
        response.set_exception(outcome)
