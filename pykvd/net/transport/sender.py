"""The sending half of a connection: queued frames, send windows, and the end of streams.

`ServerConnection` adds the receiving half. Small responses go directly to the output list. Larger
ones are queued in their streams, which send one DATA frame each in turn, as the windows and the
socket allow.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.net.transport import frames
from pykvd.net.transport.abuse import AbuseGuard
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.hpack import EncoderTable

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.stream import Http2Stream

REMEMBERED_CUT_STREAMS: Final = 1024
"""How many streams that we reset are remembered: late frames for them are ignored."""

DRAIN_PING: Final = b"pykvd dr"
BANDWIDTH_PING: Final = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload of grpc-go's bandwidth probe, sent when DATA arrives and no probe is pending.

It widens its windows if about 43 kB arrive before the acknowledgement. For small responses that is
a read and a write each, to no effect, so the acknowledgement waits until `BANDWIDTH_BYTES` of DATA
were sent since the last one, or for `BANDWIDTH_DELAY_S`.
"""
BANDWIDTH_BYTES: Final = 32 << 10
BANDWIDTH_DELAY_S: Final = 30.0
_BANDWIDTH_ACK: Final = frames.ping_frame(BANDWIDTH_PING, ack=True)
_MAX_DEBUG_BYTES: Final = 256


class FrameSender:
    """The sending half of an HTTP/2 server connection: it queues frames and tracks send windows.

    Invariants: `streams` holds exactly the streams that are not `released`; `send_window` is never
    overdrawn; `_out` holds complete frames; after `closing` nothing is added to it.
    """

    __slots__ = (
        "_ack_deadline",
        "_ack_window",
        "_cut_streams",
        "_drain_ping_at",
        "_draining",
        "_goaway_sent",
        "_out",
        "_ready",
        "_wake",
        "closing",
        "dirty",
        "encoder_table",
        "guard",
        "initial_send_window",
        "last_stream_id",
        "limits",
        "linger",
        "max_frame_size",
        "passed_on",
        "queued_bytes",
        "send_now",
        "send_window",
        "streams",
        "writable",
    )

    def __init__(self, limits: Limits, wake: Callable[[], None], now: float) -> None:
        self.limits = limits
        self.guard = AbuseGuard(limits, now)
        self.encoder_table = EncoderTable()
        self.streams: dict[int, Http2Stream] = {}
        self.last_stream_id = 0
        self.send_window = frames.DEFAULT_WINDOW
        self.initial_send_window = frames.DEFAULT_WINDOW
        self.max_frame_size = frames.MIN_MAX_FRAME_SIZE
        self.queued_bytes = 0
        """Reply bytes in the queues of all streams, except `shared` ones."""
        self.passed_on = 0
        """Bytes of long responses that have become frames."""
        self.writable = True
        """Whether the socket can take more data."""
        self.dirty = False
        """Whether the driver knows that there is output."""
        self.closing = False
        self.linger = 0.0
        """Seconds that the driver may wait, once `closing`, until the peer has the output."""
        self._wake = wake
        self.send_now = wake
        """Called instead of `wake` for a response that no other can join; the driver may set it."""
        self._out: list[bytes | memoryview] = []
        self._ready: dict[int, Http2Stream] = {}
        self._cut_streams: dict[int, None] = {}
        self._goaway_sent = False
        self._draining = False
        self._drain_ping_at: float | None = None
        #: The acknowledgement of a client's bandwidth-estimating ping is delayed until the time
        #: `_ack_deadline` (0 if no ping waits), or until the send window has fallen to
        #: `_ack_window`.
        self._ack_deadline = 0.0
        self._ack_window = self.send_window - BANDWIDTH_BYTES

    def append(self, data: bytes) -> None:
        """Queue one complete frame."""
        if self.closing:
            return
        self._out.append(data)
        if not self.dirty:
            self.dirty = True
            self._wake()

    def append_headers(self, stream_id: int, block: bytes, *, end_stream: bool) -> None:
        """Queue a complete header block as one HEADERS frame."""
        block = self.encoder_table.begin(block)
        self.append(frames.headers_frame(stream_id, block, end_stream=end_stream))

    def append_data(self, stream_id: int, size: int, *parts: bytes | memoryview) -> None:
        """Queue one DATA frame of `size` bytes; the windows are already charged."""
        if self.closing:
            return
        self.guard.data_sent = True
        self.guard.idle_frames = 0
        self._out.append(frames.frame_header(size, frames.DATA, 0, stream_id))
        self._out += parts
        if not self.dirty:
            self.dirty = True
            self._wake()

    def append_message(self, size: int, head: bytes, rest: bytes) -> None:
        """Queue a DATA frame of `size` bytes that fit all windows; `head` has its header."""
        if self.closing:
            return
        self.send_window -= size
        guard = self.guard
        guard.data_sent = True
        guard.idle_frames = 0
        self._out += (head, rest)
        if not self.dirty:
            self.dirty = True
            self._wake()

    def append_response(
        self, stream: Http2Stream, size: int, head: bytes, message: bytes, trailers: bytes
    ) -> None:
        """Queue a whole response whose `size` bytes of DATA fit all windows; forget the stream.

        Its header blocks cannot be changed, so do not use it while `encoder_table.update_due`.
        """
        self.send_window -= size
        guard = self.guard
        guard.data_sent = True
        guard.idle_frames = 0
        out = self._out
        out.append(head)
        out.append(message)
        out.append(trailers)
        stream.released = True
        del self.streams[stream.stream_id]
        if self._draining and not self.streams:
            self._close_if_drained()
        if not self.dirty:
            self.dirty = True
            if self.streams:
                self._wake()
            else:
                self.send_now()

    def schedule(self, stream: Http2Stream) -> None:
        """Schedule a stream with queued output; it sends once its window allows."""
        if stream.send_window > 0:
            self._ready[stream.stream_id] = stream
            if not self.dirty:
                self.dirty = True
                self._wake()

    def take_output(self) -> list[bytes | memoryview]:
        """Take the output to send now, with about `socket_buffer_bytes` of queued stream data.

        Afterwards `dirty` says whether there is more.
        """
        if self._ready and self.writable and self.send_window > 0:
            self._serve_ready()
        if self._ack_deadline and self.send_window <= self._ack_window:
            # Mark the connection `dirty` in advance, so that queuing the acknowledgement does not
            # schedule a flush: the output is returned right below.
            self.dirty = True
            self._acknowledge_bandwidth()
        out = self._out
        self._out = []
        self.dirty = bool(self._ready) and self.writable and self.send_window > 0
        return out

    def _acknowledge_bandwidth(self) -> None:
        """Send the delayed acknowledgement of a client's bandwidth-estimating ping, if any."""
        if self._ack_deadline:
            self._ack_deadline = 0.0
            self._ack_window = self.send_window - BANDWIDTH_BYTES
            self.append(_BANDWIDTH_ACK)

    def _serve_ready(self) -> None:
        """Have streams with queued output send one frame each, in turn."""
        ready = self._ready
        budget = self.limits.socket_buffer_bytes
        # Mark the connection `dirty` in advance, so that queuing frames does not schedule a flush:
        # the caller takes the output right away.
        self.dirty = True
        while ready and budget > 0 and self.send_window > 0:
            stream_id = next(iter(ready))
            stream = ready.pop(stream_id)
            before = self.send_window
            if stream.queue and stream.send_window > 0 and stream.send_queued_frame():
                ready[stream_id] = stream
            budget -= before - self.send_window

    def set_writable(self, writable: bool) -> None:
        """Set whether the socket can take data; queued stream data waits while it cannot."""
        self.writable = writable
        if writable and self._ready and not self.dirty:
            self.dirty = True
            self._wake()

    def finish_stream(self, stream: Http2Stream) -> None:
        """End a complete response. If the peer is still sending, reset the stream (8.1)."""
        self.guard.data_sent = True
        if not stream.remote_closed:
            self.append(frames.rst_stream_frame(stream.stream_id, ErrorCode.NO_ERROR))
            self._remember_cut(stream.stream_id)
        self._release(stream)

    def reset_stream(self, stream: Http2Stream, code: ErrorCode) -> None:
        """Reset a stream without a status; its `aborted` is not called."""
        self._remember_cut(stream.stream_id)
        self.append(frames.rst_stream_frame(stream.stream_id, code))
        self._release(stream)

    def _remember_cut(self, stream_id: int) -> None:
        cut = self._cut_streams
        cut[stream_id] = None
        if len(cut) > REMEMBERED_CUT_STREAMS:
            del cut[next(iter(cut))]

    def _release(self, stream: Http2Stream) -> None:
        stream.released = True
        if stream.queue is not None:
            stream.drop_queue()
        self.streams.pop(stream.stream_id, None)
        self._ready.pop(stream.stream_id, None)
        if self._draining and not self.streams:
            self._close_if_drained()

    def terminate(self, code: ErrorCode, debug: str) -> None:
        """End the connection with GOAWAY; every stream is aborted."""
        if not self.closing:
            self.append(
                frames.goaway_frame(self.last_stream_id, code, debug.encode()[:_MAX_DEBUG_BYTES])
            )
            self.close(self.limits.goaway_linger)

    def close(self, linger: float = 0.0) -> None:
        """Stop after the frames made so far; every stream is aborted."""
        self.closing = True
        self.linger = linger
        for stream in list(self.streams.values()):
            if not stream.released:
                self._release(stream)
                stream.aborted()
        if not self.dirty:
            self.dirty = True
            self._wake()

    def drain(self, now: float) -> None:
        """Stop accepting streams, in the two steps of RFC 9113 6.8, so that no request is lost."""
        if self._draining or self.closing:
            return
        self._draining = True
        self._drain_ping_at = now
        self.append(
            frames.goaway_frame(frames.MAX_STREAM_ID, ErrorCode.NO_ERROR, b"graceful_stop")
            + frames.ping_frame(DRAIN_PING)
        )

    def _finish_drain(self) -> None:
        self._drain_ping_at = None
        self.append(frames.goaway_frame(self.last_stream_id, ErrorCode.NO_ERROR, b"graceful_stop"))
        self._goaway_sent = True
        self._close_if_drained()

    def _close_if_drained(self) -> None:
        if self._goaway_sent and not self.streams:
            self.close(self.limits.keepalive_timeout or self.limits.goaway_linger)
