"""A worker's end of the channel: the handlers of its listener."""

from __future__ import annotations

import asyncio
import pickle
from functools import partial
from typing import TYPE_CHECKING, TypeAlias, cast

from pykvd.common.etcd.methods import RANGE
from pykvd.server.workers import channel as kind
from pykvd.server.workers.link import Head
from pykvd.server.workers.read_cache import ReadCache, key_to_copy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from pykvd.net.transport import (
        Call,
        Stream,
        StreamHandler,
        StreamReceiver,
        UnaryHandler,
    )
    from pykvd.net.transport.calls import GrpcStream
    from pykvd.net.transport.request import RequestHead
    from pykvd.net.transport.service import PartedCall

#: The most sets of request headers that the main process remembers for one worker.
MAX_HEADS = 4096
#: For flow control, a worker tells the main process how many response bytes a client has consumed,
#: once there are this many to report. The main process pauses sending only at a far larger number
#: of unconsumed bytes.
CONSUMED_BYTES = 32 << 10
#: Seconds for which a worker forwards all reads to the main process, after that has forbidden it to
#: use its read cache.
REFUSED_S = 1.0


_Read: TypeAlias = "tuple[Call, bytes, bytes]"
"""A Range of one key: its call, its request and the key."""


class Front:
    """Relays calls to the main process and responses to clients; serves cached reads itself."""

    def __init__(self, others: Mapping[int, kind.Handler], lost: Callable[[], None]) -> None:
        """Set up the channel to the main process; `lost` is called if that process ends.

        `others` has the handlers of the control records.
        """
        self._loop = asyncio.get_running_loop()
        self._heads: dict[RequestHead, int] = {}
        self._number = 0
        self._calls: dict[int, PartedCall] = {}
        #: For each call whose reply comes in parts: the bytes that were passed to the client's
        #: connection, and not yet reported to the main process as consumed.
        self._unreported: dict[int, int] = {}
        self._streams: dict[int, _Receiver] = {}
        self._message = b""
        self._cache = ReadCache()
        #: Reads that wait for the main process to confirm that the worker's cache is up to date.
        #: `_reads` wait for the next request for that confirmation, and `_asked` for the one
        #: already sent.
        self._reads: list[_Read] = []
        self._asked: list[_Read] = []
        self._armed = False
        self._refused_until = 0.0
        handlers: dict[int, kind.Handler] = {
            kind.REPLY: self._reply,
            kind.FAILURE: self._fail,
            kind.BEGIN: self._begin,
            kind.PART: self._part,
            kind.END: self._end,
            kind.HEADERS: lambda number, _, __: self._with(number, lambda one: one.send_headers()),
            kind.MESSAGE: self._new_message,
            kind.OWN_MESSAGE: self._own_message,
            kind.AGAIN: lambda number, count, _: self._deliver(number, count),
            kind.FINISH: self._finish,
            kind.PAUSE: lambda number, _, __: self._with(number, lambda one: one.pause_reading()),
            kind.RESUME: lambda number, _, __: self._with(number, lambda one: one.resume_reading()),
            kind.ANSWER: self._answer,
            kind.REFUSAL: self._refuse,
            kind.COPIED: self._copied,
            kind.TOO_LARGE: lambda _, epoch, key: self._cache.put(key, None, epoch),
            **others,
        }
        self.channel = kind.Channel(handlers, lost)
        self.tell = self.channel.send

    def unary(self, paths: Iterable[str]) -> dict[str, UnaryHandler]:
        """Return the listener's handlers for the unary methods at `paths`."""
        return {path: self._range if path == RANGE.path else self._relay for path in paths}

    def streams(self, paths: Iterable[str]) -> dict[str, StreamHandler]:
        """Return the listener's handlers for the streaming methods at `paths`."""
        return dict.fromkeys(paths, self._open)

    def _next(self) -> int:
        self._number += 1
        return self._number

    def _head(self, call: Call | Stream) -> int:
        """Return the number by which the main process knows a call's headers; send new ones."""
        head = cast("GrpcStream", call).head
        number = self._heads.get(head)
        if number is None:
            if len(self._heads) >= MAX_HEADS:
                self._heads.clear()
                self.tell(kind.FORGET_HEADS)
            number = self._heads[head] = self._next()
            known = Head(head.path, dict(call.metadata), call.peer, call.common_name)
            self.tell(kind.HEAD, number, 0, pickle.dumps(known))
        return number

    # Unary calls

    def _relay(self, call: Call, request: bytes) -> None:
        head = self._head(call)
        number = self._next()
        self._calls[number] = cast("PartedCall", call)
        call.on_done = partial(self._gone, number)
        self.tell(kind.CALL, number, head, request)

    def _gone(self, number: int) -> None:
        self._take(number)
        self.tell(kind.GONE, number)

    def _reply(self, number: int, _extra: int, response: bytes) -> None:
        call = self._calls.pop(number, None)
        if call is not None:
            call.reply(response)

    def _fail(self, number: int, code: int, text: bytes) -> None:
        if call := self._take(number):
            call.fail(code, text.decode())

    def _take(self, number: int) -> PartedCall | None:
        self._unreported.pop(number, None)
        return self._calls.pop(number, None)

    def _begin(self, number: int, size: int, _payload: bytes) -> None:
        if call := self._calls.get(number):
            call.begin_reply(size, partial(self._report, number))

    def _part(self, number: int, _extra: int, part: bytes) -> None:
        if call := self._calls.get(number):
            self._unreported[number] = self._unreported.get(number, 0) + len(part)
            call.send_parts([part])

    def _report(self, number: int) -> None:
        if size := self._unreported.pop(number, 0):
            self.tell(kind.CONSUMED, number, size)

    def _end(self, number: int, _extra: int, _payload: bytes) -> None:
        if call := self._take(number):
            call.end_reply()

    # The following methods handle reads of single keys, which the worker may serve from its cache.

    def _range(self, call: Call, request: bytes) -> None:
        key = key_to_copy(request) if self._loop.time() >= self._refused_until else None
        if key is not None and key not in self._cache:
            self.tell(kind.COPY, 0, 0, key)
        elif key is None or self._cache.get(key) is None:
            self._relay(call, request)
            return
        self._reads.append((call, request, key))
        self._ask_soon()

    def _ask_soon(self) -> None:
        """Ask the main process, once for all waiting reads, whether the cache may be read.

        Only one such ASK is under way at a time.
        """
        if self._reads and not self._armed and not self._asked:
            self._armed = True
            self._loop.call_soon(self._ask)

    def _ask(self) -> None:
        self._armed = False
        self._asked, self._reads = self._reads, []
        self.tell(kind.ASK, 0, len(self._asked))

    def _answer(self, _number: int, allowed: int, header: bytes) -> None:
        reads, self._asked = self._asked, []
        if not allowed:
            self._drop_cache()
            self._refused_until = self._loop.time() + REFUSED_S
        get = self._cache.get
        for call, request, key in reads:
            answer = get(key)
            if answer is not None:
                call.reply(header + answer)
            elif not call.done:
                self._relay(call, request)
        self._ask_soon()

    def _refuse(self, _number: int, code: int, text: bytes) -> None:
        reads, self._asked = self._asked, []
        for call, _, _ in reads:
            call.fail(code, text.decode())
        self._ask_soon()

    def _copied(self, size: int, epoch: int, payload: bytes) -> None:
        self._cache.put(payload[:size], payload[size:], epoch)
        if self._cache.full:
            self._drop_cache()

    def _drop_cache(self) -> None:
        self.tell(kind.DROP_COPIES, 0, self._cache.clear())

    # Streams

    def _open(self, stream: Stream) -> StreamReceiver:
        head = self._head(stream)
        number = self._next()
        receiver = self._streams[number] = _Receiver(self, stream, number)
        self.tell(kind.STREAM, number, head)
        return receiver

    def forget(self, number: int) -> None:
        """Drop a stream whose client is gone, and notify the main process."""
        if self._streams.pop(number, None):
            self.tell(kind.GONE, number)

    def _with(self, number: int, step: Callable[[Stream], None]) -> None:
        if receiver := self._streams.get(number):
            step(receiver.stream)

    def _new_message(self, number: int, count: int, framed: bytes) -> None:
        self._message = framed
        self._deliver(number, count)

    def _deliver(self, number: int, count: int) -> None:
        if receiver := self._streams.get(number):
            receiver.stream.send_shared(self._message, count)
            receiver.sent(len(self._message))

    def _own_message(self, number: int, _extra: int, message: bytes) -> None:
        if receiver := self._streams.get(number):
            receiver.stream.send(message)
            receiver.sent(len(message))

    def _finish(self, number: int, code: int, text: bytes) -> None:
        if receiver := self._streams.pop(number, None):
            receiver.stream.finish(code, text.decode())


class _Receiver:
    """Forwards a client stream's events to the main process (a `StreamReceiver`)."""

    __slots__ = ("_front", "_number", "_taken", "stream")

    def __init__(self, front: Front, stream: Stream, number: int) -> None:
        self._front = front
        self.stream = stream
        self._number = number
        #: Bytes that were sent and not yet reported to the main process.
        self._taken = 0

    def sent(self, size: int) -> None:
        """Count bytes that were written to the client's connection."""
        self._taken += size
        if self._taken >= CONSUMED_BYTES and not self.stream.congested:
            self.writable()

    def writable(self) -> None:
        """Report the consumed bytes to the main process."""
        taken, self._taken = self._taken, 0
        self._front.tell(kind.CONSUMED, self._number, taken)

    def message_received(self, message: bytes) -> None:
        """Forward a request message."""
        self._front.tell(kind.REQUEST, self._number, 0, message)

    def half_closed(self) -> None:
        """Forward the client's half-close."""
        self._front.tell(kind.LAST, self._number)

    def closed(self) -> None:
        """Drop the stream: the client is gone."""
        self._front.forget(self._number)
