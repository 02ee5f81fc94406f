"""Streaming calls of a server."""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final, cast

from pykvd.common.etcd.methods import FINITE_STREAMS
from pykvd.common.status import Code
from pykvd.net.transport import grpc
from pykvd.net.transport.calls import GrpcStream

if TYPE_CHECKING:
    from pykvd.common.status import RpcError
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.request import RequestHead
    from pykvd.net.transport.service import StreamHandler, StreamReceiver

STOPPED_TEXT: Final = "etcdserver: server stopped"

_unpack_prefix: Final = grpc.unpack_prefix
_pack_uint32: Final = Struct(">L").pack
# Packs the header of a DATA frame, with length and type as one number, together with the gRPC
# message prefix.
_pack_message_head: Final = Struct(">LBLBL").pack
_pack_data_head: Final = Struct(">LBL").pack


class StreamCall(GrpcStream):
    """A streaming call (see `service.Stream`)."""

    __slots__ = ("_receiver", "_slow", "shared")

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        self._receiver: StreamReceiver | None = None
        self._slow = self.shared = False
        super().__init__(connection, stream_id, head, timeout)
        if not self.done:
            connection.note_begun(self)
            self._guarded(self._start)

    def _start(self) -> None:
        handler = cast("StreamHandler", self.head.target)
        receiver = handler(self)
        self._receiver = None if self.done else receiver

    def _fail_from_handler(self, code: int, text: str) -> None:
        """End the stream, and tell the service's handler so that it releases its resources."""
        if not self.done:
            self._end_with(code, text, by_service=True)
            self._abandoned()

    def server_stops(self) -> bool:
        """End the call if it could be endless; returns whether the stopping server must wait."""
        if self.head.path in FINITE_STREAMS:
            return True
        if not self.done:
            self._end_with(Code.UNAVAILABLE, STOPPED_TEXT)
            self._abandoned()
        return False

    @property
    def congested(self) -> bool:
        """Whether so much output is queued that the service should pause sending."""
        return self._slow

    def send_headers(self) -> None:
        """Send the response headers now instead of with the first message."""
        self._send_headers(grpc.RESPONSE_BLOCK)

    def _send_headers(self, block: bytes) -> None:
        if not self._headers_sent and not self.done:
            self._headers_sent = True
            self.send_header_block(block)

    def _fits(self, size: int) -> bool:
        """Whether a DATA frame of `size` bytes can leave now."""
        connection = self.connection
        return (
            size <= self.send_window
            and size <= connection.send_window
            and size <= connection.max_frame_size
            and not self.queue
            and connection.writable
        )

    def send(self, message: bytes) -> None:
        """Send one message, or queue it if the client's windows or the socket are full."""
        if self.done:
            return
        if not self._headers_sent:
            self.send_headers()
        self.head.counts.sent += 1
        length = len(message)
        size = length + 5
        if self._fits(size):
            self.send_window -= size
            head = _pack_message_head(size << 8, 0, self.stream_id, 0, length)
            self.connection.append_message(size, head, message)
        else:
            self.send_data(b"\x00" + _pack_uint32(length), message)
            self._note_queue()

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Send or queue `count` messages that have their gRPC prefixes, without copying them."""
        if self.done:
            return
        if not self._headers_sent:
            self.send_headers()
        self.head.counts.sent += count
        if not self.shared:
            self.connection.queued_bytes -= self.queued_bytes
            self.shared = True
        size = len(framed)
        if self._fits(size):
            self.send_window -= size
            head = _pack_data_head(size << 8, 0, self.stream_id)
            self.connection.append_message(size, head, framed)
        else:
            self.send_data(b"", framed)
            self._note_queue()

    def _note_queue(self) -> None:
        if self.queued_bytes > self.connection.limits.stream_high_water:
            self._slow = True

    def may_send_more(self) -> bool:
        """Whether the client may send more; False while it does not read earlier responses."""
        return not self._slow and super().may_send_more()

    def finish(self, code: int = 0, message: str = "") -> None:
        """End the call with this status, after all queued messages."""
        self.fail(code, message)
        # Drop the service's `StreamReceiver`, which refers back to this stream, to break the
        # reference cycle.
        self._receiver = None

    def output_drained(self) -> None:
        """Tell the service's handler that it may send again, once the queue is short enough."""
        if self.released:
            self._forget()
        elif self._slow and self.queued_bytes <= self.connection.limits.stream_low_water:
            self._slow = False
            if not self.remote_closed:
                self.connection.replenish_stream(self)
            if self._receiver is not None and not self.done:
                self._guarded(self._receiver.writable)

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Handle the usual frame, one whole message, or assemble messages from several."""
        if stop - start >= 5 and not self._partial and not ended:
            compressed, size = _unpack_prefix(buffer, start)
            if (
                size == stop - start - 5
                and not compressed
                and size <= self.connection.max_message_bytes
            ):
                if not self.done:
                    self._message(buffer[start + 5 : stop])
                return
        super().data_received(buffer, start, stop, ended)

    def _message(self, message: bytes) -> None:
        self.head.counts.received += 1
        if self._receiver is not None:
            self._guarded(self._receiver.message_received, message)

    def _input_ended(self) -> None:
        if self._receiver is not None:
            self._guarded(self._receiver.half_closed)

    def _reject_input(self, error: RpcError) -> None:
        if not self.done:
            super()._reject_input(error)
            self._abandoned()

    def _abandoned(self) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            self._guarded(receiver.closed)
