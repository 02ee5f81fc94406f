"""An HTTP/2 connection of a gRPC client, without I/O (RFC 9113).

Its driver passes received bytes to `receive`, and writes the bytes of `take_output` after each call
of a method. A `Call` collects the server's response to one request. Not thread-safe.

It has two users. `pykvd.client.wire` makes many short calls over sockets that threads or an event
loop share. It needs to know which calls the server did not process, to finish calls in progress
when the server stops, and to wait while the server allows no more streams. `pykvd.cluster.peer`
keeps a few endless streams between members. It needs cheap messages, and to know when windows and
socket are full.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from pykvd.common.status import Code
from pykvd.common.version import VERSION
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.client_call import (
    NO_STATUS,
    Call,
    fault_of_headers,
    no_listener,
    status_of_reset,
    status_of_trailers,
)
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.hpack import (
    EncoderTable,
    HeaderListTooLargeError,
    HpackDecoder,
    HpackError,
)
from pykvd.net.transport.limits import ClientLimits

if TYPE_CHECKING:
    from collections.abc import Callable

Metadata = tuple[tuple[str, str], ...]

MAX_HEADER_BLOCK_BYTES: Final = 1 << 20
"""One compressed header block over all its frames; more ends the connection."""
MAX_BLOCKS: Final = 256
"""Most cached request header blocks, and decoded response blocks."""
PING: Final = b"pykvdcli"
_FAULT: Final = "the server broke a rule of HTTP/2"


DEFAULT_LIMITS: Final = ClientLimits()
#: The largest frame that a server may send. Large responses cost both sides less in fewer frames.
_RECEIVED_FRAME_BYTES: Final = 64 << 10


class ClientConnection:
    """The client's side of one connection.

    `lost` says why it accepts no new calls (empty while it does); calls in progress may continue
    until `closed`, after which nothing is parsed or queued.
    """

    def __init__(
        self, authority: str, *, secure: bool = False, limits: ClientLimits = DEFAULT_LIMITS
    ) -> None:
        """Set up an HTTP/2 client connection to `authority`; with `secure` it uses https."""
        self.calls: dict[int, Call] = {}
        """The open calls, by stream."""
        self.lost = ""
        self.closed = False
        self.pinged_too_often = False
        """Whether the server has ended the connection for too many pings."""
        self.greeted = False
        """Whether the server has sent its SETTINGS, and so speaks HTTP/2."""
        self.is_amid_message = False
        """Whether the last received data left a frame or a message unfinished."""
        self.is_doubted = False
        """Set by the owner after a call has timed out in silence; any input clears it."""
        self.is_probed = False
        """Whether nothing has arrived since `probe`."""
        self._is_reverse_proxy = False
        """Whether the server offers WebSockets over HTTP/2, as HAProxy does and no member."""
        self._limits = limits
        self._writable = True
        # Streams are unlimited until the server's SETTINGS give a limit (RFC 9113 6.5.2).
        self._max_streams = frames.MAX_STREAM_ID
        self._waiting: OrderedDict[Call, bytes] = OrderedDict()
        """Calls that are not opened yet, with their header blocks, oldest first."""
        self._authority = authority
        self._scheme = "https" if secure else "http"
        self._blocks: dict[tuple[str, Metadata, str], bytes] = {}
        self._decoded: dict[bytes, dict[str, str]] = {}
        self._hpack = HpackDecoder(limits.max_header_list_bytes)
        self._encoder_table = EncoderTable()
        self._next_id = 1
        self._send_window = frames.DEFAULT_WINDOW
        self._initial_window = frames.DEFAULT_WINDOW
        self._receive_window = limits.connection_window_bytes
        self._max_frame = frames.MIN_MAX_FRAME_SIZE
        self._tail = b""
        self._block: bytearray | None = None
        self._block_stream = self._block_flags = self._block_bytes = 0
        self._out: list[bytes | memoryview] = [_opening(limits)]

    def start(self, path: str, metadata: Metadata, timeout: str) -> Call:
        """Start a gRPC call; the connection must not be `lost`.

        `timeout` is the text of `grpc-timeout`, empty for none. The call is opened at once, or when
        the server allows another stream.
        """
        block = self._blocks.get((path, metadata, timeout))
        if block is None:
            block = self._make_block(path, metadata, timeout)
        call = Call(self._limits.stream_window_bytes)
        if len(self.calls) < self._max_streams:
            self._open(call, block)
        else:
            self._waiting[call] = block
        return call

    def send(self, call: Call, message: bytes, *, last: bool = False) -> None:
        """Queue a message; does nothing after the call's end or its last message."""
        if call.code is None and not call.ended:
            framed = grpc.frame_message(message)
            call.queue.append(framed)
            call.queued_bytes += len(framed)
            call.ended = last
            if call.stream_id:
                self._pump(call)
            if call.queued_bytes > self._limits.stream_high_water:
                call.congested = True

    def cancel(
        self, call: Call, text: str = "call was cancelled", code: int = Code.CANCELLED
    ) -> None:
        """End the call with this status, and reset its stream."""
        if call.code is None:
            self._reset(call, code, text)
            self._drop_unwanted_tail()

    def take(self, call: Call) -> bytes:
        """Pop a call's oldest received message, which must exist, and let the server send more."""
        message = call.messages.popleft()
        call.unread_bytes -= len(message)
        self._open_window(call)
        return message

    def ping(self) -> None:
        """Send a PING to check that the server is alive."""
        self._append(frames.ping_frame(PING))

    def probe(self) -> None:
        """Ask the server for a sign of life, unless that is under way.

        Servers acknowledge an empty SETTINGS frame, whereas they punish PINGs without open calls.
        """
        if not self.is_probed:
            self.is_probed = True
            self._append(frames.settings_frame({}))

    def take_output(self) -> list[bytes | memoryview]:
        """Take everything that is to be written now."""
        out, self._out = self._out, []
        return out

    def set_writable(self, writable: bool) -> None:
        """Set whether the socket can take data; messages stay queued while it cannot."""
        self._writable = writable
        if writable:
            self._resume_sending_all()

    @property
    def has_queue(self) -> bool:
        """Whether calls wait for a free stream."""
        return bool(self._waiting)

    def retire(self, reason: str) -> None:
        """Accept no new calls, and refuse those that wait for a stream; open calls continue."""
        self.lost = self.lost or reason
        while self._waiting:
            call, _ = self._waiting.popitem(last=False)
            self._set_outcome(call, Code.UNAVAILABLE, self.lost, refused=True)

    def terminate(self, code: ErrorCode, text: str, reason: str) -> None:
        """Send GOAWAY with a code and a text, and close."""
        self._append(frames.goaway_frame(0, code, text.encode()))
        self.close(reason)

    def cancel_all(self, reason: str) -> None:
        """End all calls as CANCELLED."""
        for call in [*self._waiting, *self.calls.values()]:
            self.cancel(call, reason)

    def close(self, reason: str) -> None:
        """The connection is lost: end all calls as UNAVAILABLE."""
        self.retire(reason)
        self.closed = True
        # Take one call at a time, because the callback of an ended call may end other calls.
        while self.calls:
            self._end(next(iter(self.calls.values())), Code.UNAVAILABLE, reason)

    def _append(self, frame: bytes) -> None:
        if not self.closed:
            self._out.append(frame)

    def _make_block(self, path: str, metadata: Metadata, timeout: str) -> bytes:
        fields = [
            (":method", "POST"),
            (":scheme", self._scheme),
            (":path", path),
            (":authority", self._authority),
            ("te", "trailers"),
            ("content-type", grpc.CONTENT_TYPE),
            ("user-agent", f"pykvd/{VERSION}"),
        ]
        if timeout:
            fields.append(("grpc-timeout", timeout))
        fields += metadata
        block = b"".join(grpc.literal_field(name.encode(), text.encode()) for name, text in fields)
        if len(self._blocks) >= MAX_BLOCKS:
            self._blocks.clear()
        self._blocks[path, metadata, timeout] = block
        return block

    def _open(self, call: Call, block: bytes) -> None:
        call.stream_id = self._next_id
        call.send_window = self._initial_window
        self._next_id += 2
        self.calls[call.stream_id] = call
        block = self._encoder_table.begin(block)
        self._out.append(frames.headers_frame(call.stream_id, block, end_stream=False))
        if self._next_id > frames.MAX_STREAM_ID:
            self.retire("out of stream ids")

    def _open_waiting(self) -> None:
        while self._waiting and len(self.calls) < self._max_streams:
            call, block = self._waiting.popitem(last=False)
            self._open(call, block)
            self._resume_sending(call)
            call.changed()

    def _pump(self, call: Call) -> None:
        """Write queued data as far as windows and socket allow."""
        queue = call.queue
        while queue and self._writable:
            quota = min(call.send_window, self._send_window, self._max_frame)
            if quota <= 0:
                return
            piece = queue.popleft()
            if len(piece) > quota:
                view = memoryview(piece)
                queue.appendleft(view[quota:])
                piece = view[:quota]
            size = len(piece)
            call.send_window -= size
            self._send_window -= size
            call.queued_bytes -= size
            flags = frames.END_STREAM if call.ended and not queue else 0
            self._out += (frames.frame_header(size, frames.DATA, flags, call.stream_id), piece)

    def _resume_sending(self, call: Call) -> None:
        """Send queued data, and notify the call if it is no longer congested."""
        if call.queue:
            self._pump(call)
        if call.congested and call.queued_bytes <= self._limits.stream_low_water:
            call.congested = False
            call.changed()

    def _resume_sending_all(self) -> None:
        for call in list(self.calls.values()):
            if call.queue:
                self._resume_sending(call)

    def _open_window(self, call: Call) -> None:
        """Send WINDOW_UPDATE for a call's stream, unless much of its data is still unread."""
        window = call.receive_window
        full = self._limits.stream_window_bytes
        if window < full // 2 and call.unread_bytes < full and call.code is None:
            self._append(frames.window_update_frame(call.stream_id, full - window))
            call.receive_window = full

    def _reset(self, call: Call, code: int, text: str) -> None:
        if call.stream_id:
            self._append(frames.rst_stream_frame(call.stream_id, ErrorCode.CANCEL))
            self._end(call, code, text)
        else:
            del self._waiting[call]
            self._set_outcome(call, code, text, refused=True)

    def _end(self, call: Call, code: int, text: str, *, refused: bool = False) -> None:
        """Remove an ended call, and open the next waiting one."""
        del self.calls[call.stream_id]
        self._set_outcome(call, code, text, refused=refused)
        if self._waiting:
            self._open_waiting()

    def _set_outcome(self, call: Call, code: int, text: str, *, refused: bool) -> None:
        call.code = code
        call.text = text
        call.refused = refused
        call.queue.clear()
        call.queued_bytes = 0
        # Drop the call's `changed` callback, which refers back to the call, to break the reference
        # cycle.
        changed, call.changed = call.changed, no_listener
        changed()

    def receive(self, data: bytes) -> None:
        """Process received data."""
        if self.closed:
            return
        self.is_doubted = self.is_probed = False
        if self._tail:
            data, self._tail = self._tail + data, b""
        self.is_amid_message = False
        try:
            self._tail = data[self._parse(data) :]
            if self._tail:
                self.is_amid_message = True
            self._drop_unwanted_tail()
        except Http2ConnectionError as fault:
            self.terminate(fault.code, fault.debug, f"{_FAULT}: {fault.debug}")
        except HpackError as error:
            self.terminate(ErrorCode.COMPRESSION_ERROR, str(error), f"{_FAULT}: {error}")

    def _drop_unwanted_tail(self) -> None:
        """Free the buffered start of a DATA frame that belongs to an ended call.

        It could otherwise stay in memory for long, because the socket may not be read again soon.
        """
        received = len(self._tail) - frames.HEADER_BYTES
        if received <= 0:
            return
        high, low, kind, _, stream_id = frames.unpack_header(self._tail, 0)
        if kind == frames.DATA and stream_id & frames.MAX_STREAM_ID not in self.calls:
            self._receive_window -= received
            self._tail = frames.frame_header((high << 8 | low) - received, kind, 0, stream_id)

    def _parse(self, data: bytes) -> int:
        """Process all complete frames; returns the position after them."""
        position = 0
        end = len(data)
        while end - position >= frames.HEADER_BYTES:
            high, low, kind, flags, stream_id = frames.unpack_header(data, position)
            length = high << 8 | low
            if length > _RECEIVED_FRAME_BYTES:
                # An HTTP/1.1 response or a TLS alert also looks like an oversized frame.
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"frame of {length} bytes")
            start = position + frames.HEADER_BYTES
            if start + length > end:
                break
            position = start + length
            self._on_frame(kind, flags, stream_id & frames.MAX_STREAM_ID, data[start:position])
        return position

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if not self.greeted and (kind != frames.SETTINGS or flags & frames.ACK):
            # A server that refuses the connection sends GOAWAY with a reason instead of SETTINGS
            # (see `frames.refusal`).
            if kind == frames.GOAWAY and len(payload) > 8:
                self.close(payload[8:].decode("utf-8", "replace"))
                return
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "no SETTINGS at the start")
        if self._block is not None and kind != frames.CONTINUATION:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
        handler = _HANDLERS.get(kind)
        # Frames of unknown types are ignored (RFC 9113 5.5).
        if handler is not None:
            handler(self, flags, stream_id, payload)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        size = len(payload)
        self._receive_window -= size
        if self._receive_window < 0:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "connection window exceeded")
        full = self._limits.connection_window_bytes
        if self._receive_window < full // 2:
            self._append(frames.window_update_frame(0, full - self._receive_window))
            self._receive_window = full
        call = self.calls.get(stream_id)
        if call is None:
            return
        call.receive_window -= size
        if call.receive_window < 0:
            self._reset(call, Code.INTERNAL, "stream window exceeded")
            return
        self._gather(call, _unpadded(payload, flags))
        if call.code is not None:
            return
        if flags & frames.END_STREAM:
            self._end(call, Code.UNAVAILABLE, NO_STATUS)
        else:
            self._open_window(call)

    def _gather(self, call: Call, data: bytes) -> None:
        """Cut the byte stream into messages."""
        partial = call.partial
        partial += data
        found = False
        while len(partial) >= grpc.PREFIX_BYTES:
            compressed, size = grpc.unpack_prefix(partial)
            if compressed:
                self._reset(call, Code.INTERNAL, "message compressed without being asked")
                return
            if size > self._limits.max_message_bytes:
                text = f"unacceptable message of {size} bytes"
                self._reset(call, Code.RESOURCE_EXHAUSTED, text)
                return
            end = grpc.PREFIX_BYTES + size
            if len(partial) < end:
                break
            call.messages.append(bytes(memoryview(partial)[grpc.PREFIX_BYTES : end]))
            call.unread_bytes += size
            del partial[:end]
            found = True
        if partial:
            self.is_amid_message = True
        if found:
            call.changed()

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        payload = _unpadded(payload, flags)
        if flags & frames.PRIORITY_FLAG:
            payload = payload[5:]
        self._block_stream = stream_id
        self._block_flags = flags
        if flags & frames.END_HEADERS:
            self._end_block(payload)
        else:
            self._block = bytearray(payload)
            self._block_bytes = len(payload)

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block is None or stream_id != self._block_stream:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "unexpected CONTINUATION")
        self._block += payload
        self._block_bytes += len(payload)
        if self._block_bytes > MAX_HEADER_BLOCK_BYTES or not payload:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        if len(self._block) > self._limits.max_header_list_bytes:
            # Clear the cache of decoded headers: the start of this oversized block is discarded,
            # and the remainder could be mistaken for a cached block.
            self._decoded.clear()
            del self._block[: self._hpack.skip(bytes(self._block))]
        if flags & frames.END_HEADERS:
            block, self._block = bytes(self._block), None
            self._end_block(block)

    def _end_block(self, block: bytes) -> None:
        call = self.calls.get(self._block_stream)
        headers = self._decoded.get(block)
        if headers is None:
            try:
                headers = self._decode(block)
            except HeaderListTooLargeError:
                if call is not None:
                    limit = self._limits.max_header_list_bytes
                    text = f"response headers are larger than {limit} bytes"
                    self._reset(call, Code.RESOURCE_EXHAUSTED, text)
                return
        if call is None:
            return
        if self._block_flags & frames.END_STREAM:
            self._end(call, *status_of_trailers(headers))
        elif call.accepted:
            return
        elif (fault := fault_of_headers(headers)) is None:
            call.accepted = True
            call.changed()
        # A status of 1xx is an interim response, which the real one follows (RFC 9113 8.1).
        elif not headers.get(":status", "").startswith("1"):
            self._reset(call, *fault)

    def _decode(self, block: bytes) -> dict[str, str]:
        """Decode a header block, and cache the result if the HPACK table did not change."""
        changes = self._hpack.changes
        headers = {name: value for name, value, _ in self._hpack.decode(block)}
        if self._hpack.changes != changes or len(self._decoded) >= MAX_BLOCKS:
            self._decoded.clear()
        else:
            self._decoded[block] = headers
        return headers

    def _on_rst_stream(self, flags: int, stream_id: int, payload: bytes) -> None:
        del flags
        _check_length(payload, 4)
        call = self.calls.get(stream_id)
        if call is None:
            return
        number = frames.read_uint32(payload, 0)
        # REFUSED_STREAM means that the request was not processed (RFC 9113 8.7). But HAProxy in
        # HTTP mode also sends it for a request that it has forwarded, if it loses the member before
        # the response.
        refused = number == ErrorCode.REFUSED_STREAM and not self._is_reverse_proxy
        text = f"stream reset by the server ({number})"
        # RST_STREAM cannot carry a reason, so add the likely causes to the error text.
        if refused:
            text += ": it may have started without a majority, or be overloaded"
        self._end(call, status_of_reset(number), text, refused=refused)

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        del stream_id
        if flags & frames.ACK:
            return
        if len(payload) % 6:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS length")
        self.greeted = True
        for key, value in frames.iter_settings(payload):
            if key == frames.SETTINGS_INITIAL_WINDOW_SIZE:
                self._set_initial_window(value)
            elif key == frames.SETTINGS_HEADER_TABLE_SIZE:
                self._encoder_table.allow(value)
            elif key == frames.SETTINGS_MAX_FRAME_SIZE:
                self._max_frame = min(value, 1 << 16)
            elif key == frames.SETTINGS_MAX_CONCURRENT_STREAMS:
                self._max_streams = value
            elif key == frames.SETTINGS_ENABLE_CONNECT_PROTOCOL:
                self._is_reverse_proxy = bool(value)
        self._append(frames.SETTINGS_ACK)
        self._resume_sending_all()
        self._open_waiting()

    def _set_initial_window(self, value: int) -> None:
        """Apply a new initial window: open streams change by the difference (RFC 9113 6.9.2)."""
        if value > frames.MAX_WINDOW:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "initial window too large")
        for call in self.calls.values():
            call.send_window += value - self._initial_window
        self._initial_window = value

    def _on_ping(self, flags: int, stream_id: int, payload: bytes) -> None:
        del stream_id
        _check_length(payload, 8)
        if not flags & frames.ACK:
            self._append(frames.ping_frame(payload, ack=True))

    def _on_goaway(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Process GOAWAY (6.8): calls above the last id were not processed, others may be."""
        del flags, stream_id
        if len(payload) < 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY length")
        last = frames.read_uint32(payload, 0) & frames.MAX_STREAM_ID
        text = payload[8:].decode("utf-8", "replace")
        if (
            frames.read_uint32(payload, 4) == ErrorCode.ENHANCE_YOUR_CALM
            and text == "too_many_pings"
        ):
            self.pinged_too_often = True
        self.lost = f"the server is going away: {text}" if text else "the server is going away"
        self.retire(self.lost)
        for call in [call for call in self.calls.values() if call.stream_id > last]:
            if call.code is None:
                self._end(call, Code.UNAVAILABLE, self.lost, refused=True)

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        del flags
        _check_length(payload, 4)
        increment = frames.read_uint32(payload, 0) & frames.MAX_WINDOW
        if not stream_id:
            self._send_window += increment
            if self._send_window > frames.MAX_WINDOW:
                raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "window too large")
            self._resume_sending_all()
            return
        call = self.calls.get(stream_id)
        if call is not None:
            call.send_window += increment
            self._resume_sending(call)

    def _on_push_promise(self, flags: int, stream_id: int, payload: bytes) -> None:
        del flags, stream_id, payload
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE was disabled")


_HANDLERS: Final[dict[int, Callable[[ClientConnection, int, int, bytes], None]]] = {
    frames.DATA: ClientConnection._on_data,
    frames.HEADERS: ClientConnection._on_headers,
    frames.RST_STREAM: ClientConnection._on_rst_stream,
    frames.SETTINGS: ClientConnection._on_settings,
    frames.PUSH_PROMISE: ClientConnection._on_push_promise,
    frames.PING: ClientConnection._on_ping,
    frames.GOAWAY: ClientConnection._on_goaway,
    frames.WINDOW_UPDATE: ClientConnection._on_window_update,
    frames.CONTINUATION: ClientConnection._on_continuation,
}


def _opening(limits: ClientLimits) -> bytes:
    settings = {
        frames.SETTINGS_ENABLE_PUSH: 0,
        frames.SETTINGS_MAX_FRAME_SIZE: _RECEIVED_FRAME_BYTES,
        frames.SETTINGS_INITIAL_WINDOW_SIZE: limits.stream_window_bytes,
        frames.SETTINGS_MAX_HEADER_LIST_SIZE: limits.max_header_list_bytes,
    }
    extra = limits.connection_window_bytes - frames.DEFAULT_WINDOW
    update = frames.window_update_frame(0, extra)
    return frames.CLIENT_PREFACE + frames.settings_frame(settings) + update


def _check_length(payload: bytes, size: int) -> None:
    if len(payload) != size:
        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"payload of {len(payload)} bytes")


def _unpadded(payload: bytes, flags: int) -> bytes:
    """Return a frame's payload without its padding (RFC 9113 6.1)."""
    if not flags & frames.PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "padding longer than the frame")
    return payload[1 : len(payload) - payload[0]]
