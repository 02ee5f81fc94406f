"""Holds back a client's large requests by flow control, while its connection is still read.

That is needed while too many of its writes wait (`Scheduler.held`); when unfinished requests fill
memory, as with grpc-go, which sends a frame of each request in turn; and when they queue in the
client, which would send a renewal only after them. The windows of all streams are then narrowed
(RFC 9113 6.9.2), and opened again for a few requests at a time. Streaming calls, small requests,
resets and pings pass.
"""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Final

from pykvd.net.transport import frames
from pykvd.net.transport.stream_calls import StreamCall

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.stream import Http2Stream

#: While large requests are throttled, a stream that must wait gets this receive window. It is so
#: small that the connection's request buffer suffices even for the maximum number of streams.
NARROW_BYTES: Final = 256
#: While large requests are throttled by flow control, at most `AT_A_TIME` may be sending at once.
#: Their total size is limited to the connection's window, or `BYTES_MIN` if that is more.
AT_A_TIME: Final = 512
BYTES_MIN: Final = 512 << 10
#: After this many timer ticks, a request is admitted even without room in the memory budget,
#: because stalled clients could occupy that room forever.
BUDGET_WAIT_TICKS: Final = 5
#: If a request is still incomplete after its connection has received this many more bytes, the
#: server concludes that requests wait behind each other in the client's send queue.
QUEUE_BYTES: Final = 2 << 20


def is_crowded(connection: ServerConnection, budget: MemoryBudget) -> bool:
    """Whether incomplete requests are buffered while over 1/4 of a memory limit is in use."""
    buffered = connection.buffered_request_bytes
    return buffered > connection.limits.max_buffered_request_bytes // 4 or (
        buffered > 0 and budget.used > budget.limit // 4
    )


class ClientQueue:
    """Detects a backlog in a client's send queue, by watching one incomplete request at a time."""

    def __init__(self) -> None:
        #: The stream ID of one recent incomplete request, which is watched to see whether it is
        #: stuck in the client's send queue.
        self._followed = 0
        self._bytes = 0

    def is_long(self, connection: ServerConnection, received: int) -> bool:
        """Count received bytes; return whether a sampled request is stuck in the client's queue."""
        self._bytes += received
        if self._bytes < QUEUE_BYTES:
            return False
        before = connection.streams.get(self._followed)
        self._bytes = 0
        recent = islice(reversed(connection.streams.values()), AT_A_TIME)
        unary = (each for each in recent if not isinstance(each, StreamCall))
        self._followed = next((each.stream_id for each in unary if _is_open(each)), 0)
        return before is not None and _is_open(before)


class Pacing:
    """Throttles large requests: shrinks all stream windows, then reopens a few at a time.

    `wake` asks the driver to call `update`. The `receive_window` of a stream that waits stays as it
    was: the client may have sent that much.
    """

    def __init__(
        self, connection: ServerConnection, budget: MemoryBudget, wake: Callable[[], None]
    ) -> None:
        self._connection = connection
        self._budget = budget
        self._wake = wake
        self._narrowed_by = max(0, connection.stream_window - NARROW_BYTES)
        #: A heap of the waiting requests, ordered by when each would finish if all were received
        #: side by side (fair queueing, with time measured in bytes per request). So a small request
        #: passes large requests, and none starves.
        self._waiting: list[tuple[float, int, Http2Stream]] = []
        self._time = 0.0
        #: The requests that may send now (their flow-control windows are open), each with its
        #: outstanding bytes at the last check.
        self._sending: dict[Http2Stream, int] = {}
        #: The bytes that the memory budget has reserved for the requests with open windows.
        self._promised = 0
        self._ticks_refused = 0
        self._needed = True
        self._announce(connection.stream_window - self._narrowed_by)
        connection.begun = [
            each
            for each in connection.streams.values()
            if isinstance(each, StreamCall) or each.has_begun
        ]

    def update(self, *, held: bool) -> None:
        """Let the next waiting requests send, by widening their windows; none do if `held`."""
        self._take_begun()
        self._sending = {each: size for each, size in self._sending.items() if _is_open(each)}
        expected = sum(self._sending.values())
        self._keep_promised(expected)
        if held or not self._admit(expected):
            self._ticks_refused = 0
            self._budget.withdraw(self._wake)
        self._needed = self._needed or held or bool(self._waiting)

    def tick(self) -> bool:
        """Let other requests pass stalled ones; return whether throttling was needed lately."""
        self._sending = {
            each: each.missing for each, size in self._sending.items() if each.missing < size
        }
        self._keep_promised(0)
        self._ticks_refused += 1
        needed, self._needed = self._needed or bool(self._waiting), False
        return needed

    def end(self) -> None:
        """Stop throttling requests: give all streams their usual receive windows again."""
        self._keep_promised(0)
        self._budget.withdraw(self._wake)
        self._connection.begun = None
        self._announce(self._connection.stream_window)
        for stream in self._connection.streams.values():
            stream.receive_window += self._narrowed_by

    def _take_begun(self) -> None:
        begun, self._connection.begun = self._connection.begun or [], []
        for stream in filter(_is_open, begun):
            if isinstance(stream, StreamCall):
                self._open(stream)
            else:
                heappush(self._waiting, (self._time + stream.missing, stream.stream_id, stream))
        if len(self._waiting) > 2 * len(self._connection.streams):
            self._waiting = sorted(each for each in self._waiting if _is_open(each[2]))

    def _admit(self, expected: int) -> bool:
        """Let waiting requests send; return whether one must wait for lack of buffer memory."""
        while self._waiting and len(self._sending) < AT_A_TIME:
            stream = self._waiting[0][2]
            if _is_open(stream):
                size = stream.missing
                expected += size
                if self._sending and expected > max(self._connection.connection_window, BYTES_MIN):
                    break
                urgent = self._ticks_refused > BUDGET_WAIT_TICKS
                if not self._budget.promise(size, self._wake, urgent=urgent):
                    return True
                self._ticks_refused = 0
                self._promised += size
                self._sending[stream] = size
                self._time += size / len(self._waiting)
                self._open(stream)
            heappop(self._waiting)
        return False

    def _keep_promised(self, most: int) -> None:
        if self._promised > most:
            self._budget.release(self._promised - most)
            self._promised = most

    def _open(self, stream: Http2Stream) -> None:
        """Widen a stream's narrowed receive window again, up to the usual size."""
        left = stream.receive_window - self._narrowed_by
        increment = max(0, min(self._narrowed_by, self._connection.stream_window - left))
        stream.receive_window = left + increment
        if increment:
            self._connection.append(frames.window_update_frame(stream.stream_id, increment))

    def _announce(self, window: int) -> None:
        settings = {frames.SETTINGS_INITIAL_WINDOW_SIZE: window}
        self._connection.append(frames.settings_frame(settings))


def _is_open(stream: Http2Stream) -> bool:
    """Whether the client may still send data on the stream."""
    return not (stream.remote_closed or stream.released)
