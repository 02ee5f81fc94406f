"""The frames that carry no requests: windows, settings, pings, resets (RFC 9113 6).

`ServerConnection` adds requests and their data to them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.net.transport import frames
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.sender import BANDWIDTH_DELAY_S, BANDWIDTH_PING, DRAIN_PING, FrameSender

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.stream import Http2Stream

MAX_SENT_FRAME_SIZE: Final = 64 << 10
"""The largest payload that is sent, even if the peer accepts more: streams alternate by frames."""

WINDOW_S: Final = 0.1
"""A connection's window holds about this many seconds of input.

A lease renewal may have to wait behind that input.
"""
WINDOW_GROWTH: Final = 4
"""The largest factor by which a connection's window grows at a time."""


class ControlFrames(FrameSender):
    """The part of a server connection that handles windows, settings, pings and resets.

    An error of the peer raises Http2ConnectionError, or resets its stream.
    """

    __slots__ = (
        "_lend",
        "_old_stream_id",
        "_replenished_at",
        "_stream_floor",
        "_window_floor",
        "connection_window",
        "now",
        "receive_window",
        "stream_window",
    )

    def __init__(
        self,
        limits: Limits,
        wake: Callable[[], None],
        now: float,
        lend: Callable[[int, int], int] | None,
    ) -> None:
        """Set up the connection's flow-control windows from `limits`.

        With `lend` (`MemoryBudget.lend`), the receive window starts small and is sized by the
        client's traffic.
        """
        super().__init__(limits, wake, now)
        self.now = self._replenished_at = now
        self._lend = lend
        self.connection_window = frames.DEFAULT_WINDOW if lend else limits.connection_window_bytes
        self.receive_window = self.connection_window
        #: Streams with IDs up to this ID have been open for at least one timer tick.
        self._old_stream_id = 0
        self.stream_window = limits.stream_window_bytes
        # When a receive window falls below its floor (half its size), a WINDOW_UPDATE refills it.
        self._window_floor = self.connection_window >> 1
        self._stream_floor = limits.stream_window_bytes >> 1

    def on_control(
        self, data: bytes, start: int, stop: int, kind: int, flags: int, stream_id: int
    ) -> None:
        """Process a frame that is neither HEADERS nor DATA; its payload is `data[start:stop]`."""
        if kind == frames.WINDOW_UPDATE:
            self._on_window_update(data, start, stop, stream_id)
        elif kind == frames.RST_STREAM:
            self._on_rst_stream(start, stop, stream_id)
        elif kind == frames.PING:
            self._on_ping(data[start:stop], flags, stream_id)
        elif kind == frames.SETTINGS:
            self._on_settings(data[start:stop], flags, stream_id)
        elif kind == frames.GOAWAY:
            if stream_id or stop - start < 8:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "bad GOAWAY")
            # A GOAWAY from the client needs no action: the client will open no more streams, and
            # the existing streams continue.
            self.guard.count_idle_frame()
        elif kind == frames.PRIORITY:
            # PRIORITY frames are deprecated (RFC 9113 5.3.2), so they are validated and then
            # ignored.
            self.guard.count_idle_frame()
            if not stream_id:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
            if stop - start != 5:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY length")
            check_dependency(data, start, stream_id)
        elif kind in (frames.PUSH_PROMISE, frames.CONTINUATION):
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"unexpected frame of type {kind}")
        else:
            # Frames of unknown types are ignored (RFC 9113 5.5), but count against the abuse limit.
            self.guard.count_idle_frame()

    def replenish_connection(self) -> None:
        """Refill the connection's receive window by sending WINDOW_UPDATE.

        This is done at once, so that a slow stream does not block the others. The stream windows
        and `max_buffered_request_bytes` bound the memory.
        """
        full = self.connection_window
        if self._lend is not None:
            rate = (full - self.receive_window) / max(self.now - self._replenished_at, 1e-6)
            wanted = max(full // 2, min(full * WINDOW_GROWTH, int(rate * WINDOW_S)))
            extra = min(wanted, self.limits.connection_window_bytes) - frames.DEFAULT_WINDOW
            full = frames.DEFAULT_WINDOW + self._lend(full - frames.DEFAULT_WINDOW, max(0, extra))
            self.connection_window = full
            self._window_floor = full >> 1
            self._replenished_at = self.now
        self.append(frames.window_update_frame(0, full - self.receive_window))
        self.receive_window = full

    def return_window(self) -> None:
        """Release the memory that was set aside for a closed connection's receive window."""
        if self._lend is not None:
            self._lend(self.connection_window - frames.DEFAULT_WINDOW, 0)
            self._lend = None

    def replenish_stream(self, stream: Http2Stream) -> None:
        """Refill a stream's receive window when half is used, unless reading is paused."""
        window = stream.receive_window
        if window < 0:
            self.fault_stream(stream, ErrorCode.FLOW_CONTROL_ERROR)
        elif window <= self._stream_floor and not stream.released and stream.may_send_more():
            self.append(frames.window_update_frame(stream.stream_id, self.stream_window - window))
            stream.receive_window = self.stream_window

    def _on_window_update(self, data: bytes, start: int, stop: int, stream_id: int) -> None:
        if stop - start != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE length")
        self.guard.count_idle_frame()
        increment = frames.read_uint32(data, start) & frames.MAX_WINDOW
        if not stream_id:
            self.send_window += increment
            self._ack_window += increment
            if not increment or self.send_window > frames.MAX_WINDOW:
                code = ErrorCode.FLOW_CONTROL_ERROR if increment else ErrorCode.PROTOCOL_ERROR
                raise Http2ConnectionError(code, f"WINDOW_UPDATE of {increment}")
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            return
        stream.send_window += increment
        if not increment:
            self.fault_stream(stream, ErrorCode.PROTOCOL_ERROR)
        elif stream.send_window > frames.MAX_WINDOW:
            self.fault_stream(stream, ErrorCode.FLOW_CONTROL_ERROR)
        elif stream.queue:
            self.schedule(stream)

    def _check_not_idle(self, stream_id: int) -> None:
        if stream_id > self.last_stream_id or not stream_id & 1:
            raise Http2ConnectionError(
                ErrorCode.PROTOCOL_ERROR, f"frame on idle stream {stream_id}"
            )

    def _on_rst_stream(self, start: int, stop: int, stream_id: int) -> None:
        if stop - start != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM length")
        self._check_not_idle(stream_id)
        stream = self.streams.get(stream_id)
        if stream is None:
            self.guard.count_idle_frame()
            return
        # Count a client's reset as abuse only if the stream was just opened and has no response.
        # Resets of older streams are bounded by the limit on open streams, and a stream with a
        # response was an ordinary call.
        if stream_id > self._old_stream_id and not stream.answered:
            self.guard.count_reset(self.now)
        self._release(stream)
        stream.aborted()

    def _on_ping(self, opaque: bytes, flags: int, stream_id: int) -> None:
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if len(opaque) != 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "PING length")
        if flags & frames.ACK:
            self.guard.count_idle_frame()
            if opaque == DRAIN_PING and self._drain_ping_at is not None:
                self._finish_drain()
            return
        self.guard.count_ping(self.now, streams_open=bool(self.streams))
        self._acknowledge_bandwidth()
        if opaque == BANDWIDTH_PING:
            self._ack_deadline = self.now + BANDWIDTH_DELAY_S
        else:
            self.append(frames.ping_frame(opaque, ack=True))

    def _on_settings(self, payload: bytes, flags: int, stream_id: int) -> None:
        """Apply the peer's SETTINGS (6.5.2) and acknowledge them."""
        self.guard.count_idle_frame()
        if stream_id:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        if len(payload) % 6 or (flags & frames.ACK and payload):
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS length")
        if flags & frames.ACK:
            return
        for key, value in frames.iter_settings(payload):
            if key == frames.SETTINGS_INITIAL_WINDOW_SIZE:
                self._set_initial_window(value)
            elif key == frames.SETTINGS_HEADER_TABLE_SIZE:
                self.encoder_table.allow(value)
            elif key == frames.SETTINGS_MAX_FRAME_SIZE:
                if not frames.MIN_MAX_FRAME_SIZE <= value <= frames.MAX_MAX_FRAME_SIZE:
                    raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS_MAX_FRAME_SIZE")
                self.max_frame_size = min(value, MAX_SENT_FRAME_SIZE)
            elif key == frames.SETTINGS_ENABLE_PUSH and value > 1:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS_ENABLE_PUSH")
        self.append(frames.SETTINGS_ACK)

    def _set_initial_window(self, value: int) -> None:
        """A new initial window moves the windows of all open streams (6.9.2).

        They may become negative.
        """
        if value > frames.MAX_WINDOW:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "SETTINGS_INITIAL_WINDOW_SIZE")
        change = value - self.initial_send_window
        self.initial_send_window = value
        for stream in self.streams.values():
            stream.send_window += change
            if stream.send_window > frames.MAX_WINDOW:
                raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "stream window overflow")
            if stream.queue:
                self.schedule(stream)

    def fault_stream(self, stream: Http2Stream, code: ErrorCode) -> None:
        """Reset a stream after an error of the peer."""
        if stream.released:
            return
        self.reset_stream(stream, code)
        stream.aborted()
        self.guard.count_reset(self.now)


def check_dependency(data: bytes, start: int, stream_id: int) -> None:
    """Refuse a stream that depends on itself (RFC 7540 5.3.1)."""
    if frames.read_uint32(data, start) & frames.MAX_STREAM_ID == stream_id:
        raise Http2ConnectionError(
            ErrorCode.PROTOCOL_ERROR, f"stream {stream_id} depends on itself"
        )
