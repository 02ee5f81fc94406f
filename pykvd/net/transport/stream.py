"""One HTTP/2 stream on the server side: its windows and its queue of output.

The connection calls the hooks at the end of the class; the gRPC calls are subclasses. Output goes
directly to the connection while windows and socket allow, and is queued here otherwise. The service
has to limit the queue, whose size is `queued_bytes`.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pykvd.net.transport.grpc import frame_message

if TYPE_CHECKING:
    from pykvd.net.transport.connection import ServerConnection


class Http2Stream:
    """One HTTP/2 stream of a server connection, with its windows and its queue of output.

    `released` is set when the connection has forgotten the stream; nothing is sent after that.
    Invariant: `queued_bytes` is the length of all pieces of `queue`; with `trailers` set nothing
    is queued any more.
    """

    shared = False
    """Whether the queued data is shared with other streams, so that its size does not count."""

    __slots__ = (
        "connection",
        "queue",
        "queued_bytes",
        "reading_paused",
        "receive_window",
        "released",
        "remote_closed",
        "send_window",
        "stream_id",
        "trailers",
    )

    def __init__(self, connection: ServerConnection, stream_id: int) -> None:
        self.connection = connection
        self.stream_id = stream_id
        self.send_window = connection.initial_send_window
        self.receive_window = connection.stream_window
        self.remote_closed = connection.opening_ended
        self.reading_paused = False
        self.released = False
        self.queue: deque[bytes | memoryview] | None = None
        self.queued_bytes = 0
        self.trailers: bytes | None = None
        connection.streams[stream_id] = self

    def send_header_block(self, block: bytes) -> None:
        """Send the response headers (they are not subject to flow control)."""
        self.connection.append_headers(self.stream_id, block, end_stream=False)

    def send_data(self, head: bytes, body: bytes) -> None:
        """Send `head + body` as DATA, now or when the peer's windows and the socket allow."""
        connection = self.connection
        size = len(head) + len(body)
        if (
            not self.queue
            and connection.writable
            and size <= self.send_window
            and size <= connection.send_window
            and size <= connection.max_frame_size
        ):
            self.send_window -= size
            connection.send_window -= size
            connection.append_data(self.stream_id, size, head, body)
            return
        if self.queue is None:
            self.queue = deque()
        if head:
            self.queue.append(head)
        if body:
            self.queue.append(body)
        self.queued_bytes += size
        if not self.shared:
            connection.queued_bytes += size
        connection.schedule(self)

    def send_pieces(self, pieces: list[bytes]) -> None:
        """Send more DATA, in turn with other streams; the pieces are not joined."""
        if self.queue is None:
            self.queue = deque()
        self.queue.extend(filter(None, pieces))
        size = sum(map(len, pieces))
        self.queued_bytes += size
        self.connection.queued_bytes += size
        self.connection.schedule(self)

    def send_trailers(self, block: bytes) -> None:
        """End the response after everything queued."""
        self.trailers = block
        if not self.queue:
            self._end()

    def send_queued_frame(self) -> bool:
        """Move one DATA frame's worth from the queue to the connection.

        Returns whether it could send more now.
        """
        connection = self.connection
        assert self.queue is not None
        quota = min(self.send_window, connection.send_window, connection.max_frame_size)
        bytes_left = quota = min(quota, self.queued_bytes)
        parts: list[bytes | memoryview] = []
        take = self.queue.popleft
        while bytes_left > 0:
            piece = take()
            parts.append(piece)
            bytes_left -= len(piece)
        if bytes_left < 0:
            view = memoryview(parts.pop())
            parts.append(view[:bytes_left])
            self.queue.appendleft(view[bytes_left:])
        self.send_window -= quota
        connection.send_window -= quota
        self.queued_bytes -= quota
        if not self.shared:
            connection.queued_bytes -= quota
            connection.passed_on += quota
        connection.append_data(self.stream_id, quota, *parts)
        if not self.queue and self.trailers is not None:
            self._end()
        self.output_drained()
        return bool(self.queue) and self.send_window > 0

    def _end(self) -> None:
        assert self.trailers is not None
        self.connection.append_headers(self.stream_id, self.trailers, end_stream=True)
        self.connection.finish_stream(self)

    def may_send_more(self) -> bool:
        """Whether receive window is returned to the peer as it is used."""
        return not self.reading_paused

    def pause_reading(self) -> None:
        """Stop returning receive window for this stream."""
        self.reading_paused = True

    def resume_reading(self) -> None:
        """Return receive window again, at once if much of it is gone."""
        if self.reading_paused:
            self.reading_paused = False
            if not self.released and not self.remote_closed:
                self.connection.replenish_stream(self)

    def drop_queue(self) -> None:
        """Discard the output that is still queued for this stream."""
        if not self.shared:
            self.connection.queued_bytes -= self.queued_bytes
        self.queued_bytes = 0
        self.queue = self.trailers = None

    # The hooks that the HTTP/2 connection calls on its streams; subclasses override them.

    @property
    def held(self) -> int:
        """Bytes of this stream that count against the memory budget."""
        return 0 if self.shared else self.queued_bytes

    @property
    def has_begun(self) -> bool:
        """Whether a part of the request's body has arrived."""
        return self.held > 0

    @property
    def missing(self) -> int:
        """Bytes of the request that have yet to arrive, or a guess."""
        return self.connection.stream_window

    @property
    def answered(self) -> bool:
        """Whether the response has begun."""
        return False

    def give_up(self, reason: str) -> None:
        """End the stream because it uses too much memory."""
        raise NotImplementedError

    def data_received(self, buffer: bytes, start: int, stop: int, ended: bool) -> None:
        """Handle received `buffer[start:stop]`; `ended` when the peer will send no more."""
        raise NotImplementedError

    def whole_message(self, message: bytes) -> None:
        """Handle a request that is one complete gRPC message within the size limit."""
        framed = frame_message(message)
        self.data_received(framed, 0, len(framed), ended=True)

    def output_drained(self) -> None:
        """Called when a part of the queue was sent."""

    def server_stops(self) -> bool:
        """End the stream if it could be endless; returns whether a response is still to come."""
        return True

    def aborted(self) -> None:
        """Called when a reset, an error of the peer or a lost connection ends the stream."""
        raise NotImplementedError
