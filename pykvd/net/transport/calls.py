"""gRPC calls on HTTP/2 streams: the implementations of `Call` and `Stream`.

`UnaryCall` handles the usual case (one DATA frame in, one reply that fits the windows) without any
intermediate object; everything else goes through the queue of `Http2Stream`. A handler's exception
never leaves this module.
"""

from __future__ import annotations

import logging
from struct import Struct
from typing import TYPE_CHECKING, Final

from pykvd.common import memory
from pykvd.common.etcd.methods import RANGE
from pykvd.common.status import Code, RpcError
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.request import OVERDUE
from pykvd.net.transport.service import PARTS_BYTES
from pykvd.net.transport.stream import Http2Stream

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.deadlines import Slot
    from pykvd.net.transport.request import RequestHead
    from pykvd.net.transport.service import EndListener

#: A call with a timeout below this many seconds has expired before its request is read, so it is
#: never begun.
INSTANT_S: Final = 1e-6

_logger = logging.getLogger("pykvd.transport")

_unpack_prefix: Final = grpc.unpack_prefix
_pack_uint32: Final = Struct(">L").pack

# Prebuilt bytes that precede a unary reply's message: the HEADERS frame with RESPONSE_BLOCK, the
# header of the DATA frame, and the gRPC message prefix. The DATA frame's type and flags, and the
# prefix's flag, are zeros.
_HEAD_START: Final = frames.frame_header(
    len(grpc.RESPONSE_BLOCK), frames.HEADERS, frames.END_HEADERS, 0
)[:5]
_pack_reply_head: Final = Struct(f">5sL{len(grpc.RESPONSE_BLOCK)}sLxLxL").pack
_pack_trailers: Final = Struct(f">5sL{len(grpc.OK_TRAILER_BLOCK)}s").pack
_TRAILER_START: Final = frames.frame_header(
    len(grpc.OK_TRAILER_BLOCK), frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 0
)[:5]
_RESPONSE_BLOCK: Final = grpc.RESPONSE_BLOCK
_OK_TRAILER_BLOCK: Final = grpc.OK_TRAILER_BLOCK


class GrpcStream(Http2Stream):
    """The common part of unary and streaming calls: deadline, message assembly, status.

    `done` is set once the outcome is decided; trailers may still be queued after messages.
    """

    __slots__ = (
        "_headers_sent",
        "_partial",
        "_request",
        "deadline",
        "done",
        "failure",
        "head",
        "on_done",
        "on_end",
        "peer",
        "slot",
    )

    #: The service's error text. It is assigned only when a call fails, to save successful calls the
    #: time.
    failure: str | None

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        # This runs for every call, so for speed the fields of `Http2Stream` and of unary calls are
        # set here, without calling another constructor.
        self.connection = connection
        self.stream_id = stream_id
        self.send_window = connection.initial_send_window
        self.receive_window = connection.stream_window
        self.remote_closed = connection.opening_ended
        self.reading_paused = self.released = False
        self.queue = None
        self.queued_bytes = 0
        self.trailers = None
        connection.streams[stream_id] = self

        self.head = head
        self.peer = connection.peer
        head.counts.started += 1
        self.done = self._headers_sent = False
        self.on_done: Callable[[], None] | None = None
        self.on_end: EndListener | None = None
        self._request: bytes | None = None
        self._partial: bytearray | None = None
        self.slot: Slot | None = None
        if timeout is None:
            self.deadline: float | None = None
        else:
            self._start_deadline(timeout)

    def _start_deadline(self, timeout: str) -> None:
        try:
            seconds = grpc.parse_timeout(timeout)
        except ValueError:
            self.deadline = None
            self._end_with(
                Code.INTERNAL, f"malformed grpc-timeout: {grpc.received_text(timeout)!r}"
            )
            return
        connection = self.connection
        self.deadline = connection.now + seconds
        if seconds < INSTANT_S:
            self._end_with(*OVERDUE)
        else:
            connection.deadlines.add(self, self.deadline, connection.now)

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The request's metadata, by lower-case name."""
        return self.head.metadata

    @property
    def common_name(self) -> str:
        """The common name of the client's verified certificate; empty without a certificate."""
        return self.connection.common_name

    @property
    def buffered(self) -> int:
        """The bytes of output that wait for the client's windows or a full socket."""
        return self.queued_bytes

    def deadline_passed(self) -> None:
        """End the call: the client has stopped waiting."""
        if self.done:
            # The deadline has passed while the response waits for the client's flow-control window,
            # so reset the stream. Use CANCEL only if the call is safe to retry, because clients
            # that retry after DEADLINE_EXCEEDED also retry cancelled calls.
            if not self.released:
                known = self.head.overdue == OVERDUE
                code = ErrorCode.CANCEL if known else ErrorCode.INTERNAL_ERROR
                self.connection.reset_stream(self, code)
            return
        # Drop the unsent messages: the status would wait behind them for as long as the client does
        # not read, and no later deadline would free them.
        self.drop_queue()
        self._end_with(*self.head.overdue)
        self._abandoned()

    def refuse(self) -> None:
        """End the call as not processed (RFC 9113 8.7), so that clients may retry any request."""
        self.connection.reset_stream(self, ErrorCode.REFUSED_STREAM)
        self.aborted()

    def aborted(self) -> None:
        """Handle a reset by the client, or a lost connection."""
        self._forget()
        if not self.done:
            self.done = True
            self.failure = None
            self._note_end(Code.CANCELLED)
            self._abandoned()

    def _note_end(self, code: int) -> None:
        self.head.counts.ended(code)
        if self.on_end is not None:
            self.on_end(self, code, 0)

    def _abandoned(self) -> None:
        """Notify the service that the call has ended before the service responded."""
        raise NotImplementedError

    def _forget(self) -> None:
        if self.slot is not None:
            self.slot.pop(self, None)
            self.slot = None
        if self._partial is not None:
            self.connection.buffered_request_bytes -= len(self._partial)
            self._partial = None

    def fail(self, code: int, message: str) -> None:
        """End the call with the service's error status, unless the call has already ended."""
        if not self.done:
            self._end_with(code, message, by_service=True)

    def _end_with(self, code: int, text: str, *, by_service: bool = False) -> None:
        """Decide the outcome and send it: trailers, or a trailers-only response."""
        self.done = True
        self.failure = text if by_service else None
        self._note_end(code)
        if self.released:
            return
        if self._headers_sent:
            self.send_trailers(grpc.trailer_block(code, text))
        else:
            self.send_trailers(grpc.trailers_only_block(code, text))
        if self.released:
            self._forget()

    @property
    def held(self) -> int:
        """The bytes of queued output, plus the received part of an incomplete message."""
        return super().held + len(self._partial or b"")

    @property
    def missing(self) -> int:
        """The bytes of the current message that have yet to arrive, according to its prefix."""
        partial = self._partial
        if partial is None or len(partial) < grpc.PREFIX_BYTES:
            return super().missing
        size: int = _unpack_prefix(partial, 0)[1]
        return grpc.PREFIX_BYTES + size - len(partial)

    @property
    def answered(self) -> bool:
        """Whether the response has begun."""
        return self._headers_sent or self.done

    def give_up(self, reason: str) -> None:
        """Free memory by ending the call, if necessary in the middle of a message."""
        self.drop_queue()
        if self.done:
            self.send_trailers(grpc.trailer_block(Code.RESOURCE_EXHAUSTED, reason))
            self._forget()
        else:
            self._end_with(Code.RESOURCE_EXHAUSTED, reason)
            self._abandoned()

    def output_drained(self) -> None:
        """Nothing to do for a unary call."""

    def _guarded(self, function: Callable[..., object], *arguments: object) -> None:
        """Run the service's code; an exception becomes the call's status."""
        try:
            function(*arguments)
        except Exception:  # noqa: BLE001 - `status` logs it
            self._fail_from_handler(*memory.status(_logger, f"handler of {self.head.path} failed"))

    def _fail_from_handler(self, code: int, text: str) -> None:
        self.fail(code, text)

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Cut the byte stream into messages."""
        if self.done:
            return
        try:
            self._assemble(buffer, start, stop)
            if ended and not self.done:
                self._check_nothing_left()
                self._input_ended()
        except RpcError as error:
            self._reject_input(error)

    def _check_nothing_left(self) -> None:
        if self._partial:
            raise RpcError(Code.INTERNAL, "grpc: unexpected EOF in a message")

    def _assemble(self, buffer: bytes, start: int, stop: int) -> None:
        connection = self.connection
        source: bytes | bytearray = buffer
        partial = self._partial
        if partial:
            connection.buffered_request_bytes += stop - start
            partial += memoryview(buffer)[start:stop]
            source = partial
            start = 0
            stop = len(partial)
        limit = connection.max_message_bytes
        while stop - start >= grpc.PREFIX_BYTES:
            compressed, size = _unpack_prefix(source, start)
            if size > limit:
                raise grpc.message_too_large(size, limit)
            if compressed > 1:
                raise RpcError(
                    Code.INTERNAL, f"grpc: received unexpected payload format {compressed}"
                )
            first = start + grpc.PREFIX_BYTES
            if first + size > stop:
                break
            start = first + size
            message = bytes(memoryview(source)[first:start])
            if compressed:
                message = grpc.decompress(message, self.head.encoding, limit)
            self._message(message)
            if self.done:
                return
        self._keep(source, start, stop)

    def _keep(self, source: bytes | bytearray, start: int, stop: int) -> None:
        """Keep the bytes of an incomplete message until the next frame arrives."""
        connection = self.connection
        if isinstance(source, bytearray):
            if start:
                del source[:start]
                connection.buffered_request_bytes -= start
        elif start < stop:
            self._partial = bytearray(memoryview(source)[start:stop])
            connection.buffered_request_bytes += stop - start
            self._request_begun()
        if connection.buffered_request_bytes > connection.limits.max_buffered_request_bytes:
            raise RpcError(
                Code.RESOURCE_EXHAUSTED, "grpc: too many incomplete messages on the connection"
            )

    def _request_begun(self) -> None:
        """Called with the first part of a message that comes in several."""

    def _message(self, message: bytes) -> None:
        raise NotImplementedError

    def _input_ended(self) -> None:
        raise NotImplementedError

    def _reject_input(self, error: RpcError) -> None:
        """End the call with an error for invalid input; a streaming call also tells its service."""
        if not self.done:
            self._end_with(error.code, error.message)


class UnaryCall(GrpcStream):
    """A unary call (see `service.PartedCall`)."""

    __slots__ = ("_size", "_writable")

    #: These two fields are set only for a long reply that is sent in parts (`begin_reply`), so that
    #: ordinary calls do not spend time on them.
    _size: int
    _writable: Callable[[], None]

    def whole_message(self, message: bytes) -> None:
        """Pass the request to its handler."""
        if self.done:
            return
        try:
            reply = self.head.target(self, message)
        except Exception:  # noqa: BLE001 - `status` logs it
            self.fail(*memory.status(_logger, f"handler of {self.head.path} failed"))
        else:
            if reply is not None:
                self.reply(reply)

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Handle a request in one frame, or assemble it from several."""
        if ended and self._partial is None and self._request is None and stop - start >= 5:
            compressed, size = _unpack_prefix(buffer, start)
            if (
                size == stop - start - 5
                and not compressed
                and size <= self.connection.max_message_bytes
            ):
                self.whole_message(buffer[start + 5 : stop])
                return
        super().data_received(buffer, start, stop, ended)

    @property
    def held(self) -> int:
        """The bytes of queued output and buffered input, including a request before END_STREAM."""
        return super().held + len(self._request or b"")

    def _request_begun(self) -> None:
        if self._request is None:
            self.connection.note_begun(self)

    def _message(self, message: bytes) -> None:
        if self._request is not None:
            raise RpcError(Code.INTERNAL, "grpc: second message in a unary request")
        self._request = message
        # A unary request is not handled before END_STREAM, so until then its bytes count as
        # buffered.
        self.connection.buffered_request_bytes += len(message)

    def _input_ended(self) -> None:
        if self._request is None:
            raise RpcError(Code.INTERNAL, "grpc: no message in a unary request")
        request = self._request
        self._drop_request()
        self.whole_message(request)

    def _drop_request(self) -> None:
        if self._request is not None:
            self.connection.buffered_request_bytes -= len(self._request)
            self._request = None

    def _forget(self) -> None:
        self._drop_request()
        super()._forget()

    def reply(self, message: bytes) -> None:
        """End the call successfully with one message, unless the call has already ended."""
        if self.done:
            return
        self.done = True
        self.head.counts.ok += 1
        connection = self.connection
        length = len(message)
        if self.on_end is not None:
            self.on_end(self, 0, length)
        size = length + 5
        if (
            size > self.send_window
            or size > connection.send_window
            or size > connection.max_frame_size
            or not connection.writable
            or not self.remote_closed
            or connection.encoder_table.update_due
        ):
            self._reply_slowly(message)
            return
        stream_id = self.stream_id
        connection.append_response(
            self,
            size,
            _pack_reply_head(_HEAD_START, stream_id, _RESPONSE_BLOCK, size << 8, stream_id, length),
            message,
            _pack_trailers(_TRAILER_START, stream_id, _OK_TRAILER_BLOCK),
        )
        if self.slot is not None:
            self.slot.pop(self, None)

    def begin_reply(self, size: int, writable: Callable[[], None]) -> None:
        """Begin a reply of `size` bytes in parts; `writable` is called when more may be sent."""
        self._begin_reply(grpc.RESPONSE_BLOCK, size, writable)

    def _begin_reply(self, headers: bytes, size: int, writable: Callable[[], None]) -> None:
        if not self.done:
            self._headers_sent = True
            self._size = size
            self._writable = writable
            self.send_header_block(headers)
            self.send_pieces([b"\x00" + _pack_uint32(size)])

    def send_parts(self, parts: list[bytes]) -> None:
        """Queue the next bytes of a reply that is sent in parts."""
        if not self.done:
            self.send_pieces(parts)

    def end_reply(self) -> None:
        """End a reply that was sent in parts, with the status OK."""
        if not self.done:
            self.done = True
            self.head.counts.ok += 1
            if self.on_end is not None:
                self.on_end(self, 0, self._size)
            self.send_trailers(grpc.OK_TRAILER_BLOCK)
            if self.released:
                self._forget()

    def _end_with(self, code: int, text: str, *, by_service: bool = False) -> None:
        # Drop the queued parts of the reply, which would only delay the error status.
        self.drop_queue()
        if self._headers_sent and code == Code.UNAVAILABLE and self.head.path == RANGE.path:
            # Go's client reports a status in the middle of a message as INTERNAL, and does not
            # retry. All clients report REFUSED_STREAM as UNAVAILABLE, so send that instead. It
            # means "not processed", so it is only safe for a read.
            self.connection.reset_stream(self, ErrorCode.REFUSED_STREAM)
            self._forget()
        super()._end_with(code, text, by_service=by_service)

    def _reply_slowly(self, message: bytes) -> None:
        """Send the reply through the stream's queue, when the prebuilt frames cannot be used."""
        self._send_reply(grpc.RESPONSE_BLOCK, b"\x00" + _pack_uint32(len(message)), message)

    def _send_reply(self, headers: bytes, prefix: bytes, message: bytes) -> None:
        if self.released:
            return
        self.send_header_block(headers)
        self.send_data(prefix, message)
        self.send_trailers(grpc.OK_TRAILER_BLOCK)
        if self.released:
            self._forget()

    def output_drained(self) -> None:
        """Stop tracking the deadline once the reply is sent, or ask the handler for more of it."""
        if self.released:
            self._forget()
        elif not self.done and self.queued_bytes <= PARTS_BYTES:
            self._writable()

    def _abandoned(self) -> None:
        if self.on_done is not None:
            callback, self.on_done = self.on_done, None
            self._guarded(callback)


class Refusal(Http2Stream):
    """A request that is refused because of its headers alone, without calling a handler.

    `head.target` is the whole response block.
    """

    __slots__ = ()

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        super().__init__(connection, stream_id)
        del timeout
        self.send_trailers(head.target)

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Ignore the data, because the request has already been refused."""

    def aborted(self) -> None:
        """Ignore the reset, because the request has already been refused."""
