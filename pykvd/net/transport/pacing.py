"""Makes a client that interleaves many large requests send only a few at a time.

grpc-go sends a frame of each request in turn, so with thousands of large requests none is complete
before all are nearly so, and the connection runs into `max_buffered_request_bytes`. Before that,
the windows of all streams are narrowed (RFC 9113 6.9.2), and opened again for a few at a time.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.net.transport import frames
from pykvd.net.transport.stream_calls import StreamCall

if TYPE_CHECKING:
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.stream import Http2Stream

#: The window of a stream that waits; small requests still pass.
NARROW_BYTES: Final = 1024
#: Unary requests whose windows are open at the same time.
AT_A_TIME: Final = 16


def needs_pacing(connection: ServerConnection) -> bool:
    """Whether many incomplete requests use a quarter of what the connection may buffer."""
    return (
        connection.buffered_request_bytes > connection.limits.max_buffered_request_bytes // 4
        and len(connection.streams) > AT_A_TIME
        and connection.stream_window > NARROW_BYTES
    )


class Pacing:
    """Narrows the windows of a connection until `update` returns False.

    The `receive_window` of a stream that waits stays as it was: the client may have sent that much.
    """

    def __init__(self, connection: ServerConnection) -> None:
        self._connection = connection
        self._narrowed_by = connection.stream_window - NARROW_BYTES
        self._waiting: deque[Http2Stream] = deque()
        self._sending: list[Http2Stream] = []
        self._newest = 0
        self._announce(NARROW_BYTES)

    def update(self) -> bool:
        """Let the next requests come; returns whether pacing continues."""
        self._take_new_streams()
        self._sending = list(filter(_is_incomplete, self._sending))
        while self._waiting and len(self._sending) < AT_A_TIME:
            stream = self._waiting.popleft()
            if _is_incomplete(stream):
                self._open(stream)
                self._sending.append(stream)
        if self._waiting or needs_pacing(self._connection):
            return True
        self._announce(self._connection.stream_window)
        for stream in self._connection.streams.values():
            stream.receive_window += self._narrowed_by
        return False

    def _take_new_streams(self) -> None:
        new: list[Http2Stream] = []
        for stream in reversed(self._connection.streams.values()):
            if stream.stream_id <= self._newest:
                break
            new.append(stream)
        self._newest = self._connection.last_stream_id
        for stream in filter(_is_incomplete, reversed(new)):
            if isinstance(stream, StreamCall):
                self._open(stream)
            else:
                self._waiting.append(stream)

    def _open(self, stream: Http2Stream) -> None:
        """Return what was taken from a stream's window, up to the usual size."""
        left = stream.receive_window - self._narrowed_by
        increment = max(0, min(self._narrowed_by, self._connection.stream_window - left))
        stream.receive_window = left + increment
        if increment:
            self._connection.append(frames.window_update_frame(stream.stream_id, increment))

    def _announce(self, window: int) -> None:
        settings = {frames.SETTINGS_INITIAL_WINDOW_SIZE: window}
        self._connection.append(frames.settings_frame(settings))


def _is_incomplete(stream: Http2Stream) -> bool:
    return not (stream.remote_closed or stream.released)
