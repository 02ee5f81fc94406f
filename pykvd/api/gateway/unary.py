"""Unary calls, with one JSON object as request and one as reply."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.api.gateway.context import SUCCESS_HEADERS, CallContext
from pykvd.api.gateway.errors import error_response
from pykvd.api.v3.calls import LocalCall
from pykvd.common.etcd.protowire import skip_field
from pykvd.common.status import Code, RpcError
from pykvd.common.tasks import Tasks
from pykvd.net.http import Response

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.api.gateway.codec import Codec
    from pykvd.net.http import Exchange

#: A reply above this size is converted to JSON in pieces of about a millisecond, so that other
#: calls need not wait.
PIECE_BYTES: Final = 32 << 10

_tasks = Tasks()


class GatewayCall(LocalCall):
    """A unary gRPC call whose response is sent as JSON over HTTP."""

    def __init__(self, context: CallContext, codec: Codec) -> None:
        super().__init__(context, partial(_respond, context.exchange, codec))
        self._exchange = context.exchange
        self._codec = codec
        self._exchange.on_gone = self.abandon
        context.follow(self)

    def reply(self, message: bytes) -> None:
        """End the call successfully and send the response as JSON."""
        if len(message) > PIECE_BYTES or self.done:
            super().reply(message)
            return
        # Convert to JSON before ending the call, so that a failure can still be reported as an
        # error.
        body = self._codec.convert(message)
        self._end(Code.OK, len(message))
        self._exchange.respond(Response(200, SUCCESS_HEADERS, body))


def _respond(exchange: Exchange, codec: Codec, response: bytes | RpcError) -> None:
    """Send an error, or a large reply."""
    if isinstance(response, RpcError):
        exchange.respond(error_response(response.code, response.message))
    else:
        _tasks.start(_reply_in_pieces(exchange, codec, response))


async def _reply_in_pieces(exchange: Exchange, codec: Codec, message: bytes) -> None:
    writable = asyncio.Event()
    exchange.on_writable = exchange.on_gone = writable.set
    exchange.begin(200, SUCCESS_HEADERS)
    exchange.hold(len(message))
    for piece in Pieces(codec, message, PIECE_BYTES):
        exchange.write(piece)
        await asyncio.sleep(0)
        while exchange.congested and not exchange.done:
            writable.clear()
            await writable.wait()
        if exchange.done:
            return
    exchange.end()


class Pieces:
    """Converts a large serialized message to JSON text piece by piece, as an iterator.

    Each part comes from about `size` bytes of the message, or one field if that is larger. The
    elements of a repeated field must be adjacent, as all serializers and this server write them.

    A run of whole fields of a serialized message is itself a message of that type (protobuf's
    encoding document, "Last One Wins"): it is cut between top-level fields, and each part is
    converted separately. Lists that continue in the next part are joined.
    """

    def __init__(self, codec: Codec, serialized: bytes, size: int) -> None:
        self._codec = codec
        self._serialized = serialized
        self._size = size
        self._list = ""

    def __iter__(self) -> Iterator[bytes]:
        kind = self._codec.message_type
        separator = "{"
        for start, stop in _runs(self._serialized, self._size):
            message = kind.FromString(self._serialized[start:stop])
            parts = []
            for member in self._codec.members(message):
                parts.append(self._piece(member, separator))
                separator = ","
            yield "".join(parts).encode()
        yield (self._close() + ("}" if separator == "," else "{}")).encode()

    def _piece(self, member: str, separator: str) -> str:
        """Return the output text for one `"name":value` field of the JSON response.

        A list is left without its closing bracket, because the next part of the message may have
        more of its elements.
        """
        name, _, text = member.partition(":")
        if not text.startswith("["):
            return f"{self._close()}{separator}{member}"
        items = text[1:-1]
        if name == self._list:
            return f",{items}"
        opening = f"{self._close()}{separator}{name}:["
        self._list = name
        return opening + items

    def _close(self) -> str:
        if self._list:
            self._list = ""
            return "]"
        return ""


def _runs(data: bytes, size: int) -> Iterator[tuple[int, int]]:
    """Yield (start, end) offsets that split a serialized protobuf message at field boundaries.

    Each part but the last has at least `size` bytes.
    """
    start = at = 0
    while at < len(data):
        at = skip_field(data, at)
        if at - start >= size:
            yield start, at
            start = at
    if start < at:
        yield start, at
