"""Unary calls, with one JSON object as request and one as reply."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from pykvd.api.gateway.context import DEADLINE_TEXT, SUCCESS_HEADERS, CallContext
from pykvd.api.gateway.errors import error_response
from pykvd.api.gateway.pieces import Pieces
from pykvd.common.status import Code, RpcError
from pykvd.net.http import Response

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.gateway.codec import Codec
    from pykvd.net.http import Exchange
    from pykvd.net.transport import UnaryHandler
    from pykvd.net.transport.service import EndListener
    from pykvd.net.transport.statistics import MethodCounters

#: Larger replies are converted in pieces of about a millisecond, so that other calls need not wait.
PIECE_BYTES: Final = 32 << 10
INTERNAL_TEXT: Final = "internal error"

_logger = logging.getLogger("pykvd.gateway")
_tasks: set[asyncio.Task[None]] = set()


class GatewayCall(CallContext):
    """A unary call (see `transport.Call`)."""

    def __init__(
        self, exchange: Exchange, codec: Codec, counts: MethodCounters, *, timed: bool
    ) -> None:
        super().__init__(exchange, counts, timed=timed)
        self.on_done: Callable[[], None] | None = None
        self.on_end: EndListener | None = None
        self._codec = codec
        self._reply_bytes = 0

    def run(self, handler: UnaryHandler, payload: bytes) -> None:
        """Pass the request to the service; an exception is answered as an error."""
        try:
            self.start_clock()
            reply = handler(self, payload)
        except RpcError as error:
            self.fail(error.code, error.message)
        except Exception:
            _logger.exception("handler of %s failed", self._exchange.head.path)
            self.fail(Code.UNKNOWN, INTERNAL_TEXT)
        else:
            if reply is not None:
                self.reply(reply)

    def reply(self, message: bytes) -> None:
        """As `Call.reply`."""
        if self.done:
            return
        self._reply_bytes = len(message)
        if len(message) <= PIECE_BYTES:
            # Convert first, so that a failure can still be answered with an error.
            body = self._codec.convert(message)
            self.settle(Code.OK)
            self._exchange.respond(Response(200, SUCCESS_HEADERS, body))
        else:
            self.settle(Code.OK)
            task = asyncio.get_running_loop().create_task(self._reply_in_pieces(message))
            _tasks.add(task)
            task.add_done_callback(_tasks.discard)

    async def _reply_in_pieces(self, message: bytes) -> None:
        exchange = self._exchange
        room = asyncio.Event()
        exchange.on_writable = exchange.on_gone = room.set
        exchange.begin(200, SUCCESS_HEADERS)
        exchange.hold(len(message))
        for piece in Pieces(self._codec, message, PIECE_BYTES):
            exchange.write(piece)
            await asyncio.sleep(0)
            while exchange.congested and not exchange.done:
                room.clear()
                await room.wait()
            if exchange.done:
                return
        exchange.end()

    def fail(self, code: int, message: str) -> None:
        """As `Call.fail`."""
        if not self.done:
            self.settle(code)
            self._exchange.respond(error_response(code, message))

    def settle(self, code: int) -> None:
        """As `CallContext.settle`."""
        super().settle(code)
        if self.on_end is not None:
            self.on_end(self, code, self._reply_bytes)

    def expire(self) -> None:
        """Answer that the deadline has passed."""
        self.fail(Code.DEADLINE_EXCEEDED, DEADLINE_TEXT)

    def abandoned(self) -> None:
        """Notify the service that the client has left."""
        if self.on_done is not None:
            callback, self.on_done = self.on_done, None
            try:
                callback()
            except Exception:
                _logger.exception("handler of %s failed", self._exchange.head.path)
