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

# Defines request headers that later calls refer to by number; the payload is a pickled `link.Head`.
HEAD: Final = 1
FORGET_HEADS: Final = 2
# This kind of record starts a unary call. `extra` identifies request headers that were sent
# earlier, and the payload is the request.
CALL: Final = 3
# This kind of record starts a streaming call; `extra` identifies request headers that were sent
# earlier.
STREAM: Final = 4
# Carries one message that the client has sent on a stream.
REQUEST: Final = 5
# Tells the main process that the client has half-closed the stream.
LAST: Final = 6
# Reports in `extra` how many bytes of a stream or a large reply the client has consumed.
CONSUMED: Final = 7
# Tells the main process that the client's call or stream is over.
GONE: Final = 8
# Asks the main process for a key, given in the payload, that the worker wants to cache.
COPY: Final = 9
# Asks whether the worker's cache is up to date; `extra` is the number of reads that wait for that.
ASK: Final = 10
# Says that the worker has emptied its cache; `extra` is the cache's new generation (epoch).
DROP_COPIES: Final = 11
# Reports the worker's metrics, as a pickled `Counters`.
COUNTERS: Final = 12
# Tells the main process that the worker is serving.
READY: Final = 13
# Reports the TLS files that the worker has loaded, as a pickled list of `LoadedFile`.
TLS_FILES: Final = 33

# The main process sends its workers the following kinds of record.

# Gives the worker its settings, as a pickled `setup.Setup`.
SETUP: Final = 14
# Ends a unary call; the payload is the response.
REPLY: Final = 15
# Fails a unary call; `extra` is the gRPC status code, and the payload is the error's text.
FAILURE: Final = 16
# Tells the worker to send a stream's response headers.
HEADERS: Final = 17
# Sends a stream's client the payload, which already has its gRPC framing.
MESSAGE: Final = 18
# Sends a stream's client a message that no other stream shares; the worker adds the gRPC framing.
OWN_MESSAGE: Final = 19
# Tells the worker to send the payload of the last MESSAGE record on another stream too.
AGAIN: Final = 20
# Ends a stream; `extra` is the gRPC status code, and the payload is the error's text.
FINISH: Final = 21
# Tells the worker to stop reading a stream's messages from the client, until RESUME.
PAUSE: Final = 22
RESUME: Final = 23
# Answers a worker's question (ASK) whether its cache is up to date: `extra` is 1 if the worker may
# read its cache, and the payload is the header for its responses.
ANSWER: Final = 24
# Fills the worker's cache: the payload is a key and its response, the number is the key's length,
# and `extra` is the cache's generation (epoch).
COPIED: Final = 25
# Says that the key in the payload is too large to cache; `extra` is the cache's generation (epoch).
TOO_LARGE: Final = 26
# Tells the worker to stop; `extra` is the time that calls get to finish, in milliseconds.
DRAIN: Final = 27
# Answers a worker's question (ASK) whether its cache is up to date by failing all reads that wait
# for the answer. It carries a gRPC status code and an error text.
REFUSAL: Final = 28
# Tells the worker to hold back (`extra` is 1) or admit (0) the requests of the connection whose
# address is the payload.
HOLD: Final = 29
# Begins a large response that is sent in parts; `extra` is its total size.
BEGIN: Final = 30
# Carries the next bytes of a response that BEGIN has announced.
PART: Final = 31
END: Final = 32


#: Unsent bytes above which a channel is congested.
CONGESTED_BYTES: Final = 1 << 20

#: A batch's table of records uses 64-bit integers: call numbers are never used twice, and a busy
#: worker would run through 32 bits in days.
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
        """Pause processing the socket's data until the event loop's next iteration."""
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
