"""An HTTP/2 connection, server side, without I/O (RFC 9113).

Its driver passes received bytes and the time to `receive` and `tick`, and writes the bytes of
`take_output`. A request becomes the stream object that its head's `open` makes; frames need no
event objects. `wake` notifies the driver of output that none of its own calls produced.

Rules:
- The frames of one `receive` are handled in one pass over the same buffer; only an incomplete
  frame is kept, and what the time did not suffice for.
- A connection error raises `Http2ConnectionError` inside and becomes GOAWAY, a stream error becomes
  RST_STREAM. `receive` never raises, whatever a peer sends.
- `Limits` bounds all memory and work that a peer can cause.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from pykvd.common.cycles import no_callback
from pykvd.common.status import Code
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.abuse import LimitExceededError
from pykvd.net.transport.control import ControlFrames, check_dependency
from pykvd.net.transport.cutoffs import Limit
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.hpack import HeaderListTooLargeError
from pykvd.net.transport.keepalive import Action, KeepAlive
from pykvd.net.transport.request import MalformedRequestError
from pykvd.net.transport.request_decoder import RequestDecoder

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.net.transport.deadlines import DeadlineWheel
    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.request import RequestHead
    from pykvd.net.transport.statistics import Counters
    from pykvd.net.transport.stream import Http2Stream


_KEEPALIVE_PING: Final = b"pykvd ka"
_PREFACE_AND_HEADER: Final = len(frames.CLIENT_PREFACE) + frames.HEADER_BYTES

_unpack_header: Final = frames.unpack_header
_unpack_message_header: Final = frames.unpack_message_header


class ServerConnection(ControlFrames):
    """One client's connection. Not thread-safe; every method runs on the loop thread.

    Invariant: after `closing` is set nothing is parsed any more.
    """

    __slots__ = (
        "_block",
        "_block_bytes",
        "_block_flags",
        "_block_frames",
        "_block_stream_id",
        "_clock",
        "_continuing",
        "_keepalive",
        "_last_received",
        "_max_frame",
        "_max_whole_message",
        "_need",
        "_preface_done",
        "_requests",
        "_started_at",
        "_streams_allowed",
        "_tail",
        "_ticked_stream_id",
        "begun",
        "buffered_request_bytes",
        "common_name",
        "counters",
        "deadlines",
        "exceeded",
        "interrupted",
        "max_message_bytes",
        "opening_ended",
        "peer",
        "secure",
    )

    def __init__(
        self,
        *,
        limits: Limits,
        route: Callable[[RequestHead], None],
        deadlines: DeadlineWheel,
        counters: Counters,
        wake: Callable[[], None],
        peer: str,
        now: float,
        clock: Callable[[], float] = float,
        lend: Callable[[int, int], int] | None = None,
    ) -> None:
        """Set up the server's side of a new HTTP/2 connection from `peer`.

        `clock` gives the time that `receive` compares with `until`.
        """
        super().__init__(limits, wake, now, lend)
        self._clock = clock
        self.interrupted = False
        """Whether the last `receive` ran out of time; the next one continues, also without data."""
        self.deadlines = deadlines
        self.counters = counters
        self.peer = peer
        self.common_name = ""
        self.secure = False
        """Whether the client came through TLS."""
        self.max_message_bytes = limits.max_message_bytes
        self._max_frame = limits.max_frame_bytes
        self._max_whole_message = min(limits.max_message_bytes, self._max_frame - grpc.PREFIX_BYTES)
        self.buffered_request_bytes = 0
        """Incomplete messages of all streams."""
        self.begun: list[Http2Stream] | None = None
        """While windows are narrowed: new streams that need more, for `Pacing`."""
        self.exceeded: tuple[Limit, str] | None = None
        """The limit that has ended the connection, and the reason in words."""
        self._ticked_stream_id = 0
        self.opening_ended = False
        """Whether the request being opened consists of its headers alone."""
        self._streams_allowed = limits.streams_allowed
        self._requests = RequestDecoder(route, limits.max_header_list_bytes)
        self._keepalive = KeepAlive(limits)
        self._started_at = self._last_received = now
        self._preface_done = False
        self._tail = bytearray()
        self._need = _PREFACE_AND_HEADER
        self._block = bytearray()
        self._continuing = False
        self._block_stream_id = self._block_flags = self._block_frames = self._block_bytes = 0

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The gRPC metadata of a recent request, which identifies the connection's user."""
        head = self._requests.newest
        try:
            return head.metadata if head else {}
        except ValueError:
            return {}

    def receive(self, data: bytes, now: float, until: float = inf) -> None:
        """Process data received at time `now`; the output is in `take_output`.

        No frame but the first is begun after the time `until`.
        """
        self.interrupted = False
        if self.closing:
            return
        self.now = self._last_received = now
        tail = self._tail
        if tail or not self._preface_done:
            tail += data
            if len(tail) < self._need and self._preface_done:
                return
            data = bytes(tail)
            tail.clear()
        try:
            position = 0 if self._preface_done else self._start(data)
            if self._preface_done:
                position = self._parse(data, position, until)
        except LimitExceededError as excess:
            self.end_for(excess.limit, excess.debug)
            return
        except Http2ConnectionError as fault:
            self.terminate(fault.code, fault.debug)
            return
        if position < len(data):
            tail += memoryview(data)[position:]

    def detach(self) -> None:
        """Drop input, output and the callbacks of the driver, which no longer has the socket."""
        self._wake = self.send_now = no_callback
        self._tail = bytearray()
        self._out = []

    def _start(self, data: bytes) -> int:
        """Check the client preface (RFC 9113 3.4): 24 fixed bytes, then a SETTINGS frame."""
        preface = frames.CLIENT_PREFACE
        size = len(preface)
        if data[:size] != preface[: len(data)]:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "bad client preface")
        if len(data) < _PREFACE_AND_HEADER:
            return 0
        _, _, kind, flags, _ = _unpack_header(data, size)
        if kind != frames.SETTINGS or flags & frames.ACK:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")
        self._preface_done = True
        self._out.append(self._opening_frames())
        return size

    def _opening_frames(self) -> bytes:
        limits = self.limits
        settings = {
            frames.SETTINGS_INITIAL_WINDOW_SIZE: limits.stream_window_bytes,
            frames.SETTINGS_MAX_HEADER_LIST_SIZE: limits.max_header_list_bytes,
        }
        if limits.max_concurrent_streams <= limits.max_streams_hard:
            settings[frames.SETTINGS_MAX_CONCURRENT_STREAMS] = limits.max_concurrent_streams
        if self._max_frame > frames.MIN_MAX_FRAME_SIZE:
            settings[frames.SETTINGS_MAX_FRAME_SIZE] = self._max_frame
        opening = frames.settings_frame(settings)
        extra = self.connection_window - frames.DEFAULT_WINDOW
        return opening + frames.window_update_frame(0, extra) if extra > 0 else opening

    def _parse(self, data: bytes, position: int, until: float) -> int:
        """Process complete frames from `position`; returns the position after them."""
        end = len(data)
        streams = self.streams
        while end - position >= 9:
            high, low, kind, flags, stream_id = _unpack_header(data, position)
            length = high << 8 | low
            if length > self._max_frame:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"frame of {length} bytes")
            start = position + 9
            stop = start + length
            if stop > end:
                self._need = length + 9
                return position
            position = stop
            stream_id &= frames.MAX_STREAM_ID
            if self._continuing:
                self._on_continuation(data, start, stop, kind, flags, stream_id)
            elif kind == 1 and flags | 1 == 5:
                # The usual HEADERS frame: it has END_HEADERS, and neither padding nor priority.
                stream = self._on_header_block(stream_id, data[start:stop], flags)
                if stream is not None and end - stop >= 14:
                    position = self._take_message(stream, data, stop, end)
            elif kind == 0 and flags <= 1 and length:
                # The usual DATA frame: it is not empty and has no padding.
                self.receive_window -= length
                if self.receive_window < self._window_floor:
                    self.replenish_connection()
                stream = streams.get(stream_id)
                if stream is None or stream.remote_closed:
                    self._on_stray_data(stream_id, stream)
                else:
                    self.guard.idle_frames = 0
                    stream.receive_window -= length
                    if flags:
                        stream.remote_closed = True
                        stream.data_received(data, start, stop, ended=True)
                    else:
                        stream.data_received(data, start, stop, ended=False)
                        if stream.receive_window <= self._stream_floor:
                            self.replenish_stream(stream)
            else:
                self._on_other(data, start, stop, kind, flags, stream_id)
            if self.closing:
                return end
            if position < end and self._clock() > until:
                self.interrupted = True
                break
        self._need = 9
        return position

    def _take_message(self, stream: Http2Stream, data: bytes, position: int, end: int) -> int:
        """Fast path: handle the frame after the headers, if it is a whole unary request.

        Such a request is one complete message in a DATA frame that ends the stream. Returns the
        position after the frame, or `position` if the frame is of another kind.
        """
        length_and_kind, flags, stream_id, compressed, size = _unpack_message_header(data, position)
        start = position + 14
        stop: int = start + size
        if (
            stop > end
            or length_and_kind != size + 5 << 8
            or flags != 1
            or compressed
            or stream_id != stream.stream_id
            or size > self._max_whole_message
            or stream.released
        ):
            return position
        self.receive_window = window = self.receive_window - size - 5
        if window < self._window_floor:
            self.replenish_connection()
        stream.remote_closed = True
        stream.whole_message(data[start:stop])
        return stop

    def _on_other(
        self, data: bytes, start: int, stop: int, kind: int, flags: int, stream_id: int
    ) -> None:
        if kind == frames.HEADERS:
            self._on_headers(data, start, stop, flags, stream_id)
        elif kind == frames.DATA:
            self._on_unusual_data(data, start, stop, flags, stream_id)
        else:
            self.on_control(data, start, stop, kind, flags, stream_id)

    def _on_headers(self, data: bytes, start: int, stop: int, flags: int, stream_id: int) -> None:
        """Process a HEADERS frame that has padding or priority, or that CONTINUATION follows."""
        start, stop = _strip_padding(data, start, stop, flags)
        if flags & frames.PRIORITY_FLAG:
            if start + 5 > stop:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "HEADERS too short")
            check_dependency(data, start, stream_id)
            start += 5
        if flags & frames.END_HEADERS:
            self._on_header_block(stream_id, data[start:stop], flags)
            return
        if not stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        self._continuing = True
        self._block[:] = data[start:stop]
        self._block_stream_id = stream_id
        self._block_flags = flags
        self._block_frames = 0
        self._block_bytes = stop - start

    def _on_continuation(
        self, data: bytes, start: int, stop: int, kind: int, flags: int, stream_id: int
    ) -> None:
        """Process the next frame of a header block, which must be CONTINUATION (RFC 9113 6.10)."""
        if kind != frames.CONTINUATION or stream_id != self._block_stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
        self._block_frames += 1
        self._block_bytes += stop - start
        self._block += data[start:stop]
        limits = self.limits
        if self._block_bytes > limits.max_header_block_bytes:
            text = f"header block above {limits.max_header_block_bytes} bytes"
            raise LimitExceededError(Limit.HEADERS, text)
        if self._block_frames > limits.max_continuations:
            text = f"header block in more than {limits.max_continuations} CONTINUATION frames"
            raise LimitExceededError(Limit.HEADERS, text)
        if len(self._block) > limits.max_header_list_bytes:
            del self._block[: self._requests.skip(bytes(self._block))]
        if flags & frames.END_HEADERS:
            self._continuing = False
            block = bytes(self._block)
            self._block.clear()
            self._on_header_block(stream_id, block, self._block_flags)

    def _on_header_block(self, stream_id: int, block: bytes, flags: int) -> Http2Stream | None:
        """Process a complete block: trailers, or a request, whose stream is returned if open."""
        if stream_id <= self.last_stream_id or not stream_id & 1:
            self._on_trailers(stream_id, block, flags)
            return None
        self.last_stream_id = stream_id
        self.guard.idle_frames = 0
        try:
            head, timeout = self._requests.decode(block)
        except MalformedRequestError as fault:
            self._refuse(stream_id, fault.code)
            return None
        except HeaderListTooLargeError:
            self._refuse_large_headers(stream_id, flags)
            return None
        if self._goaway_sent:
            # Ignore the new stream without a reset: our GOAWAY has told the client that it is
            # dropped.
            self._remember_cut(stream_id)
            return None
        if len(self.streams) >= self.guard.most_streams:
            if len(self.streams) >= self._streams_allowed:
                advertised = self._streams_allowed == self.limits.max_concurrent_streams
                self._refuse(stream_id, ErrorCode.REFUSED_STREAM, counted=advertised)
                return None
            self.guard.most_streams += 1
        if self.queued_bytes > self.limits.max_queued_reply_bytes:
            self._refuse(stream_id, ErrorCode.REFUSED_STREAM, counted=False)
            return None
        self.counters.calls += 1
        self.opening_ended = ended = flags & 1 == 1
        stream: Http2Stream = head.open(self, stream_id, head, timeout)
        if not ended:
            return stream
        if not stream.released:
            stream.data_received(b"", 0, 0, ended=True)
        return None

    def _on_trailers(self, stream_id: int, block: bytes, flags: int) -> None:
        """Process a block on an earlier stream id: trailers, or an error (5.1.1, 8.1)."""
        stream = self.streams.get(stream_id)
        if stream is None and stream_id not in self._cut_streams:
            code = ErrorCode.STREAM_CLOSED if stream_id & 1 else ErrorCode.PROTOCOL_ERROR
            raise Http2ConnectionError(code, f"HEADERS on stream {stream_id}")
        try:
            fields = self._requests.decode_fields(block)
        except HeaderListTooLargeError:
            fields = []
        if stream is None:
            self.guard.count_idle_frame()
            return
        if stream.remote_closed:
            self.fault_stream(stream, ErrorCode.STREAM_CLOSED)
        elif not flags & frames.END_STREAM or any(name[:1] == ":" for name, _, _ in fields):
            self.fault_stream(stream, ErrorCode.PROTOCOL_ERROR)
        else:
            stream.remote_closed = True
            stream.data_received(b"", 0, 0, ended=True)

    def _refuse(self, stream_id: int, code: ErrorCode, *, counted: bool = True) -> None:
        """Reset a stream instead of opening it; with `counted`, the reset counts as abuse.

        It must not be `counted` if the client cannot know the limit that it has exceeded.
        """
        self._remember_cut(stream_id)
        self.append(frames.rst_stream_frame(stream_id, code))
        if counted:
            self.guard.count_reset(self.now)

    def _refuse_large_headers(self, stream_id: int, flags: int) -> None:
        """Refuse oversized headers with HTTP 431 and a gRPC status (RFC 9113 10.5.1)."""
        text = f"request headers are larger than {self.limits.max_header_list_bytes} bytes"
        block = grpc.trailers_only_block(Code.RESOURCE_EXHAUSTED, text, http_status=431)
        self.append_headers(stream_id, block, end_stream=True)
        if flags & frames.END_STREAM:
            self.guard.count_reset(self.now)
        else:
            self._refuse(stream_id, ErrorCode.NO_ERROR)

    def _on_unusual_data(
        self, data: bytes, start: int, stop: int, flags: int, stream_id: int
    ) -> None:
        """Process a DATA frame that is empty or padded, or has undefined flags."""
        length = stop - start
        # Padding counts against the flow-control window too (RFC 9113 6.1).
        self.receive_window -= length
        if self.receive_window < self._window_floor:
            self.replenish_connection()
        start, stop = _strip_padding(data, start, stop, flags)
        stream = self.streams.get(stream_id)
        if stream is None or stream.remote_closed:
            self._on_stray_data(stream_id, stream)
            return
        stream.receive_window -= length
        ended = bool(flags & frames.END_STREAM)
        if start == stop and not ended:
            self.guard.count_idle_frame()
        if ended:
            stream.remote_closed = True
        stream.data_received(data, start, stop, ended)
        if not ended:
            self.replenish_stream(stream)

    def _on_stray_data(self, stream_id: int, stream: Http2Stream | None) -> None:
        """Process DATA for a stream that is closed or does not exist (5.1)."""
        if stream is not None:
            self.fault_stream(stream, ErrorCode.STREAM_CLOSED)
        elif stream_id > self.last_stream_id or not stream_id & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"DATA on idle stream {stream_id}")
        else:
            self.guard.count_idle_frame()
            if stream_id not in self._cut_streams:
                self._refuse(stream_id, ErrorCode.STREAM_CLOSED)

    def note_begun(self, stream: Http2Stream) -> None:
        """Record a stream whose request has begun, so that `Pacing` can widen its window."""
        if self.begun is not None:
            self.begun.append(stream)

    def end_for(self, limit: Limit, reason: str) -> None:
        """End the connection with GOAWAY, because the client has exceeded a limit."""
        if not self.closing:
            self.exceeded = limit, reason
            self.terminate(ErrorCode.ENHANCE_YOUR_CALM, reason)

    @property
    def held(self) -> int:
        """Bytes of unfinished requests and unread replies."""
        return self.buffered_request_bytes + self.queued_bytes

    def let_go(self, reason: str) -> None:
        """End the calls with unfinished requests or unread replies."""
        for stream in list(self.streams.values()):
            if stream.held:
                stream.give_up(reason)

    def drain(self, now: float) -> None:
        """Stop accepting streams; close at once if the client has not sent its preface yet."""
        if self._preface_done:
            super().drain(now)
        else:
            self.close()

    def tick(self, now: float) -> None:
        """Enforce the timeouts of preface, keepalive and drain. Call it about once a second."""
        self.now = now
        if self.closing:
            return
        limits = self.limits
        if not self._preface_done:
            if limits.preface_timeout and now - self._started_at >= limits.preface_timeout:
                self.exceeded = Limit.IDLE, f"no request within {limits.preface_timeout:g}s"
                self.close()
            return
        self._old_stream_id, self._ticked_stream_id = self._ticked_stream_id, self.last_stream_id
        self.guard.tick()
        if (
            self._drain_ping_at is not None
            and now - self._drain_ping_at >= limits.drain_ping_timeout
        ):
            self._finish_drain()
        if 0 < self._ack_deadline <= now:
            self._acknowledge_bandwidth()
        action = self._keepalive.tick(now, self._last_received)
        if action is Action.SEND_PING:
            self.append(frames.ping_frame(_KEEPALIVE_PING))
        elif action is Action.CUT:
            self.exceeded = Limit.KEEPALIVE, f"no answer to a ping in {limits.keepalive_timeout:g}s"
            self.close()


def _strip_padding(data: bytes, start: int, stop: int, flags: int) -> tuple[int, int]:
    """The start and end of the payload without its padding (6.1, 6.2)."""
    if not flags & frames.PADDED:
        return start, stop
    if start == stop:
        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "no pad length")
    padded_stop = stop - data[start]
    if padded_stop < start + 1:
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "padding longer than the payload")
    return start + 1, padded_stop
