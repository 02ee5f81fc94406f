"""The channel between the main process and a worker: a stream of batches, one a turn of the loop.

A batch is a head (bytes that follow, number of records), a table of four integers for each record
(kind, number, extra, bytes of its payload), then all payloads. Both ends are of the same version on
the same machine, so integers are as the machine has them.
"""

from __future__ import annotations

import asyncio
from array import array
from struct import Struct
from time import monotonic
from typing import TYPE_CHECKING, Final, cast

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    Handler = Callable[[int, int, bytes], None]
    """Takes number, extra and payload of a record."""

# Records of a worker. The number is that of a call, stream, head or question.
HEAD: Final = 1  # headers that calls refer to; payload: pickled `link.Head`
FORGET_HEADS: Final = 2
CALL: Final = 3  # extra: its head; payload: the request
STREAM: Final = 4  # extra: its head
REQUEST: Final = 5  # payload: a message of a stream
LAST: Final = 6  # no more of them
CONSUMED: Final = 7  # extra: bytes of a stream that the client's connection has taken
GONE: Final = 8  # the client's call or stream is over
COPY: Final = 9  # payload: a key of which a copy is wanted
ASK: Final = 10  # may copies be read now? extra: for how many Ranges
DROP_COPIES: Final = 11  # extra: the epoch that begins
COUNTERS: Final = 12  # payload: pickled `Counters`
READY: Final = 13  # it serves

# Records of the main process.
SETUP: Final = 14  # payload: pickled `front.Setup`
REPLY: Final = 15  # payload: the response
FAILURE: Final = 16  # of a call; extra: the status; payload: its text
HEADERS: Final = 17  # of a stream
MESSAGE: Final = 18  # payload: a framed message
OWN_MESSAGE: Final = 19  # payload: a message that goes to one client alone, not framed
AGAIN: Final = 20  # the last MESSAGE, on another stream
FINISH: Final = 21  # of a stream; as FAILURE
PAUSE: Final = 22  # do not read the client's messages
RESUME: Final = 23
ANSWER: Final = 24  # to ASK; extra: 1 for yes; payload: the response header
COPIED: Final = 25  # number: bytes of the key; extra: epoch; payload: key and copy
TOO_LARGE: Final = 26  # extra: epoch; payload: a key of which there is no copy any more
DRAIN: Final = 27  # extra: milliseconds that calls have to end
REFUSAL: Final = 28  # instead of ANSWER, for all reads that wait for it; as FAILURE
HOLD: Final = 29  # extra: 1 to stop reading a connection, 0 to resume; payload: its address

#: A channel has the loop for so many seconds, and then to the end of a batch.
SLICE: Final = 0.01

#: Unsent bytes above which a channel is congested.
CONGESTED_BYTES: Final = 1 << 20

_TABLE = "I"
_COLUMNS: Final = 4
_HEAD = Struct("=QI")


class Channel(asyncio.Protocol):
    """One end. `handlers` take the records by kind; `lost` is called when the other end is gone."""

    def __init__(self, handlers: Mapping[int, Handler], lost: Callable[[], None]) -> None:
        self._handlers = handlers
        self._lost = lost
        #: Called with True when the other end falls behind, and with False when it has caught up.
        self.on_congestion: Callable[[bool], None] = lambda _: None
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._table = array(_TABLE)
        self._payloads: list[bytes] = []
        self._armed = False
        self._rest = bytearray()
        self._need = _HEAD.size

    # Output

    def send(self, kind: int, number: int = 0, extra: int = 0, payload: bytes = b"") -> None:
        """Add a record to this turn's batch."""
        self._table.extend((kind, number, extra, len(payload)))
        if payload:
            self._payloads.append(payload)
        if not self._armed:
            self._armed = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Write the batch now."""
        self._armed = False
        if self._table and self._transport:
            self._transport.write(encode(self._table, self._payloads))
        self._table, self._payloads = array(_TABLE), []

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=CONGESTED_BYTES)

    def pause_writing(self) -> None:
        """The other end has fallen behind."""
        self.on_congestion(True)

    def resume_writing(self) -> None:
        """It has caught up."""
        self.on_congestion(False)

    def data_received(self, data: bytes) -> None:
        """Hand the records of complete batches over."""
        if self._rest:
            self._rest += data
            if len(self._rest) < self._need:
                return
            data = bytes(self._rest)
            self._rest.clear()
        position, end = 0, len(data)
        until = monotonic() + SLICE
        while end - position >= _HEAD.size:
            if position and monotonic() > until:
                self._need = _HEAD.size
                self._continue_later()
                break
            size, count = _HEAD.unpack_from(data, position)
            if end - position < _HEAD.size + size:
                self._need = _HEAD.size + size
                break
            position += _HEAD.size
            self._handle(data, position, count)
            position += size
        else:
            self._need = _HEAD.size
        if position < end:
            self._rest += memoryview(data)[position:]

    def _continue_later(self) -> None:
        """Let others have the loop; what has come already waits in `_rest`."""
        assert self._transport
        self._transport.pause_reading()
        self._loop.call_soon(self._continue)

    def _continue(self) -> None:
        if self._transport:
            self._transport.resume_reading()
            self.data_received(b"")

    def _handle(self, data: bytes, position: int, count: int) -> None:
        table = array(_TABLE)
        start = position + count * _COLUMNS * table.itemsize
        table.frombytes(memoryview(data)[position:start])
        numbers, handlers = iter(table), self._handlers
        for kind, number, extra, size in zip(numbers, numbers, numbers, numbers, strict=True):
            handlers[kind](number, extra, data[start : start + size])
            start += size

    def connection_lost(self, exc: Exception | None) -> None:
        """The other process has ended, or ends."""
        del exc
        self._transport = None
        self._lost()

    def close(self) -> None:
        """Hang up."""
        if self._transport:
            self._transport.abort()


def encode(table: array[int], payloads: list[bytes]) -> bytes:
    """A batch of the records in `table`."""
    body = b"".join((table.tobytes(), *payloads))
    return _HEAD.pack(len(body), len(table) // _COLUMNS) + body
