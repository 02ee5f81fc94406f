"""The channel between the main process and a worker: one batch of records per loop iteration.

A batch is a head (bytes that follow, number of records), a table of four integers for each record
(kind, number, extra, bytes of its payload), then all payloads. Both ends run the same version on
the same machine, so integers are in native byte order.
"""

from __future__ import annotations

import asyncio
from array import array
from struct import Struct
from time import monotonic
from typing import TYPE_CHECKING, Final, cast

from pykvd.common.steps import WORKER_SLICE_S

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    Handler = Callable[[int, int, bytes], None]
    """Called with a record's number, extra and payload."""

# The kinds of record that a worker sends. A record's number identifies a call, a stream or a set of
# request headers.
HEAD: Final = 1  # headers that calls refer to; payload: pickled `link.Head`
FORGET_HEADS: Final = 2
CALL: Final = 3  # extra: its head; payload: the request
STREAM: Final = 4  # extra: its head
REQUEST: Final = 5  # payload: a message of a stream
LAST: Final = 6  # the client has half-closed the stream
CONSUMED: Final = (
    7  # extra: bytes of a stream or of parts that the client's connection has consumed
)
GONE: Final = 8  # the client's call or stream is over
COPY: Final = 9  # payload: a key that the worker wants to cache
ASK: Final = 10  # may the cache be read now? extra: the number of waiting Ranges
DROP_COPIES: Final = 11  # extra: the epoch that begins
COUNTERS: Final = 12  # payload: pickled `Counters`
READY: Final = 13  # the worker is serving
TLS_FILES: Final = 33  # payload: a pickled list of `LoadedFile`

# The kinds of record that the main process sends.
SETUP: Final = 14  # payload: pickled `setup.Setup`
REPLY: Final = 15  # payload: the response
FAILURE: Final = 16  # a call failed; extra: the status; payload: its text
HEADERS: Final = 17  # send a stream's response headers
MESSAGE: Final = 18  # payload: a framed message
OWN_MESSAGE: Final = 19  # payload: a message that goes to one client alone, not framed
AGAIN: Final = 20  # repeat the last MESSAGE on another stream
FINISH: Final = 21  # end a stream; fields as in FAILURE
PAUSE: Final = 22  # do not read the client's messages
RESUME: Final = 23
ANSWER: Final = 24  # responds to ASK; extra: 1 for yes; payload: the response header
COPIED: Final = 25  # number: bytes of the key; extra: epoch; payload: key and copy
TOO_LARGE: Final = 26  # extra: epoch; payload: a key whose record is too large to cache
DRAIN: Final = 27  # extra: the grace period for calls, in milliseconds
REFUSAL: Final = 28  # instead of ANSWER: fail all waiting reads; fields as in FAILURE
HOLD: Final = 29  # extra: 1 to hold back requests of a connection, else 0; payload: its address
BEGIN: Final = 30  # a response in parts; extra: its size
PART: Final = 31  # payload: its next bytes
END: Final = 32


#: Unsent bytes above which a channel is congested.
CONGESTED_BYTES: Final = 1 << 20

#: The table has 64-bit integers: call numbers are never used twice, and a busy worker would run
#: through 32 bits in days.
_TABLE = "Q"
_COLUMNS: Final = 4
_HEAD = Struct("=QI")


class Channel(asyncio.Protocol):
    """One end of the socket between the main process and a worker, which batches records.

    `handlers` take the records by kind; `lost` is called when the other end is gone.
    """

    def __init__(self, handlers: Mapping[int, Handler], lost: Callable[[], None]) -> None:
        self._handlers = handlers
        self._lost = lost
        #: Called with True when the other end falls behind, and with False when it has caught up.
        #: `Worker` assigns it; the main process does not.
        self.on_congestion: Callable[[bool], None] = lambda _: None
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._table = array(_TABLE)
        self._payloads: list[bytes | memoryview] = []
        self._armed = False
        self._rest = bytearray()
        self._need = _HEAD.size

    # Output

    def send(
        self, kind: int, number: int = 0, extra: int = 0, payload: bytes | memoryview = b""
    ) -> None:
        """Add a record to the batch of this loop iteration."""
        self._table.extend((kind, number, extra, len(payload)))
        if payload:
            self._payloads.append(payload)
        if not self._armed:
            self._armed = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Write the waiting batch of records to the socket now."""
        self._armed = False
        if self._table and self._transport:
            self._transport.write(encode(self._table, self._payloads))
        self._table = array(_TABLE)
        self._payloads = []

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport, and set its congestion threshold."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=CONGESTED_BYTES)

    def pause_writing(self) -> None:
        """Report that the other end has fallen behind."""
        self.on_congestion(True)

    def resume_writing(self) -> None:
        """Report that the other end has caught up."""
        self.on_congestion(False)

    def data_received(self, data: bytes) -> None:
        """Dispatch the records of all complete batches."""
        if self._rest:
            self._rest += data
            if len(self._rest) < self._need:
                return
            data = bytes(self._rest)
            self._rest.clear()
        position = 0
        end = len(data)
        until = monotonic() + WORKER_SLICE_S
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
        """Yield to the loop; data already received waits in `_rest`."""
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
        numbers = iter(table)
        handlers = self._handlers
        for kind, number, extra, size in zip(numbers, numbers, numbers, numbers, strict=True):
            handlers[kind](number, extra, data[start : start + size])
            start += size

    def connection_lost(self, exc: Exception | None) -> None:
        """Report that the other process has exited, or is exiting."""
        del exc
        self._transport = None
        self._lost()
        # The callbacks refer back to this channel, which would leave a reference cycle.
        self._handlers = {}
        self._lost = lambda: None

    def close(self) -> None:
        """Abort the connection."""
        if self._transport:
            self._transport.abort()


def encode(table: array[int], payloads: list[bytes | memoryview]) -> bytes:
    """Encode the records in `table` and their payloads as one batch."""
    body = b"".join((table.tobytes(), *payloads))
    return _HEAD.pack(len(body), len(table) // _COLUMNS) + body
