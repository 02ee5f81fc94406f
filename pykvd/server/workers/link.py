"""The main process's end of a channel: runs a worker's calls through the member's handlers."""

from __future__ import annotations

import pickle
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pykvd.api.v3.calls import LocalStream
from pykvd.common.status import RpcError
from pykvd.server.workers import channel as kind
from pykvd.server.workers.read_cache import CachedKeys
from pykvd.server.workers.relayed_call import RelayedCall
from pykvd.store.mvcc.errors import CorruptStoreError

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.api.v3.calls import ClientEvent
    from pykvd.api.v3.services import Services
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.net.tls.loaded import LoadedFile
    from pykvd.net.transport.budget import MemoryBudget
    from pykvd.net.transport.statistics import Counters
    from pykvd.store.apply.applier import Applier
    from pykvd.store.mvcc.index import Index
    from pykvd.store.mvcc.store import Events


class Head(NamedTuple):
    """Request headers shared by calls on one connection (a `Caller`)."""

    path: str
    metadata: Mapping[str, str | bytes]
    peer: str
    common_name: str
    deadline: float | None = None
    """Always None: the worker enforces deadlines."""


class WorkerLink:
    """The main process's end of the channel to one worker, which runs that worker's calls.

    `counters` mirrors those of the worker's listener; `ready` is called once it is serving,
    and `loaded` whenever it uses other TLS files.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        services: Services,
        budget: MemoryBudget,
        counters: Counters,
        ready: Callable[[], None],
        loaded: Callable[[list[LoadedFile]], None],
    ) -> None:
        self._local = local
        self._applier = applier
        self._reads = reads
        self._services = services
        self.budget = budget
        self.counters = counters
        self._heads: dict[int, Head] = {}
        self.calls: dict[int, RelayedCall] = {}
        self._streams: dict[int, RelayedStream] = {}
        self._copied = CachedKeys()
        #: The store's key index at the time the worker's cache was filled. If it differs now, the
        #: store was replaced and the cache is invalid.
        self._index: Index | None = applier.store.index
        self._message = b""
        self.channel = kind.Channel(
            {
                kind.HEAD: self._head,
                kind.FORGET_HEADS: lambda *_: self._heads.clear(),
                kind.CALL: self._call,
                kind.STREAM: self._stream,
                kind.REQUEST: self._request,
                kind.LAST: self._last,
                kind.CONSUMED: self._consumed,
                kind.GONE: self._gone,
                kind.COPY: self._copy,
                kind.ASK: self._ask,
                kind.DROP_COPIES: lambda _, epoch, __: self._copied.clear(epoch),
                kind.COUNTERS: self._count,
                kind.READY: lambda *_: ready(),
                # Unpickling is safe: the payload comes from this server's own worker.
                kind.TLS_FILES: lambda _, __, payload: loaded(pickle.loads(payload)),  # noqa: S301
            },
            self._ended,
        )

    def _head(self, number: int, _extra: int, payload: bytes) -> None:
        # Unpickling is safe: the payload comes from this server's own worker.
        self._heads[number] = pickle.loads(payload)  # noqa: S301

    def _count(self, _number: int, _extra: int, payload: bytes) -> None:
        # Unpickling is safe: the payload comes from this server's own worker.
        self.counters.copy_from(pickle.loads(payload))  # noqa: S301

    # Calls

    def _call(self, number: int, extra: int, payload: bytes) -> None:
        head = self._heads[extra]
        call = RelayedCall(head, number, self)
        call.run(self._services.unary[head.path], payload)
        if not call.done:
            self.calls[number] = call

    def answer(self, number: int, answer: bytes | RpcError) -> None:
        """End a call with a whole reply, or with an error."""
        self.forget(number)
        if isinstance(answer, RpcError):
            self.channel.send(kind.FAILURE, number, answer.code, answer.message.encode())
        else:
            self.channel.send(kind.REPLY, number, 0, answer)

    def forget(self, number: int) -> RelayedCall | None:
        """Forget a worker's call, and free the unsent part of its reply."""
        call = self.calls.pop(number, None)
        if call is not None and call.buffered:
            self.budget.forget(call)
        return call

    def _gone(self, number: int, _extra: int, _payload: bytes) -> None:
        if call := self.forget(number):
            call.abandon()
        elif stream := self._pop_stream(number):
            stream.cancel()

    # Streams

    def _stream(self, number: int, extra: int, _payload: bytes) -> None:
        head = self._heads[extra]
        stream = RelayedStream(head, number, self)
        self._streams[number] = stream
        stream.start(self._services.streams[head.path])

    def _request(self, number: int, _extra: int, payload: bytes) -> None:
        if stream := self._streams.get(number):
            stream.request(payload, last=False)

    def _last(self, number: int, _extra: int, _payload: bytes) -> None:
        if stream := self._streams.get(number):
            stream.half_close()

    def _consumed(self, number: int, extra: int, _payload: bytes) -> None:
        if receiver := self._streams.get(number) or self.calls.get(number):
            receiver.consumed(extra)

    def message(self, number: int, framed: bytes, count: int) -> None:
        """Send the worker a stream's messages, without resending a payload that it has just got."""
        if framed is self._message:
            self.channel.send(kind.AGAIN, number, count)
        else:
            self._message = framed
            self.channel.send(kind.MESSAGE, number, count, framed)

    def _pop_stream(self, number: int) -> RelayedStream | None:
        stream = self._streams.pop(number, None)
        if self._message and not self._streams:
            # The main process and the worker both keep the last streamed message, so that it can go
            # to further streams without being sent again. No stream is left now, so replace it with
            # an empty message to free its memory.
            self.message(0, b"", 0)
        return stream

    def finished(self, number: int, end: RpcError | None) -> None:
        """End a stream, with OK or an error."""
        self._pop_stream(number)
        code, text = (end.code, end.message) if end else (0, "")
        self.channel.send(kind.FINISH, number, code, text.encode())

    # Read cache

    @property
    def _checks_callers(self) -> bool:
        """Whether every read must go to the main process, which checks permissions."""
        return self._applier.auth.enabled or self._services.guard.requires_auth

    def _copy(self, _number: int, _extra: int, key: bytes) -> None:
        if not self._checks_callers:
            # If the store is corrupt, do not send the worker the key to cache: it is then forbidden
            # to use its cache anyway.
            with suppress(CorruptStoreError):
                self._send_copy(key, self._copied.add(key, self._applier.store.get(key)))

    def changed(self, events: Events) -> None:
        """Send the worker new values of its cached keys; a long write invalidates them all."""
        if not isinstance(events, list):
            self._copied.clear(0)
            self._index = None
            return
        for key, copy in self._copied.changes(events):
            self._send_copy(key, copy)

    def _send_copy(self, key: bytes, copy: bytes | None) -> None:
        if copy is None:
            self.channel.send(kind.TOO_LARGE, 0, self._copied.epoch, key)
        else:
            self.channel.send(kind.COPIED, len(key), self._copied.epoch, key + copy)

    def _ask(self, number: int, extra: int, _payload: bytes) -> None:
        if self._reads.can_read:
            self._allow(number, extra)
            return
        if self._local.is_learner or not self._local.leader:
            self._deny(number)
            return
        barrier = _ReadBarrier(partial(self._allow, number, extra), partial(self._refuse, number))
        try:
            self._reads.read_later(barrier, lambda: b"")
        except RpcError as error:
            self._refuse(number, error.code, error.message)

    def _allow(self, number: int, reads: int) -> None:
        """Once a linearizable read may proceed, let the worker use its cache, if that is valid."""
        store = self._applier.store
        if self._checks_callers or self._index is not store.index or self._local.corruption:
            self._deny(number)
            return
        store.ranges += reads
        self.channel.send(kind.ANSWER, number, 1, self._applier.header.at(store.revision))

    def _deny(self, number: int) -> None:
        """Have the worker drop its cache, and forward its reads to the main process."""
        self._copied.clear(0)
        self._index = self._applier.store.index
        self.channel.send(kind.ANSWER, number, 0)

    def _refuse(self, number: int, code: int, text: str) -> None:
        """Fail the worker's waiting reads: this member cannot serve them."""
        self.channel.send(kind.REFUSAL, number, code, text.encode())

    # Shutdown

    def _ended(self) -> None:
        """Cancel the calls and streams of a worker that is gone."""
        for number in [*self.calls, *self._streams]:
            self._gone(number, 0, b"")
        self._copied.clear(0)


def _relay(link: WorkerLink, number: int, event: ClientEvent) -> None:
    if isinstance(event, bytes):
        link.channel.send(kind.OWN_MESSAGE, number, 0, event)
    else:
        link.finished(number, event)


class RelayedStream(LocalStream):
    """A stream whose client is connected to a worker."""

    __slots__ = ("_link", "_number")

    def __init__(self, head: Head, number: int, link: WorkerLink) -> None:
        super().__init__(head, partial(_relay, link, number))
        self._number = number
        self._link = link

    def send_headers(self) -> None:
        """Have the worker send the response headers."""
        self._link.channel.send(kind.HEADERS, self._number)

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Send messages that are already framed."""
        if not self.done:
            self.count(len(framed))
            self._link.message(self._number, framed, count)

    def pause_reading(self) -> None:
        """Have the worker stop reading the client's messages."""
        super().pause_reading()
        self._link.channel.send(kind.PAUSE, self._number)

    def resume_reading(self) -> None:
        """Have the worker read the client's messages again."""
        super().resume_reading()
        self._link.channel.send(kind.RESUME, self._number)


class _ReadBarrier:
    """Waits until the local state is recent enough for a linearizable read (a `Responder`)."""

    done = False

    def __init__(self, allow: Callable[[], None], refuse: Callable[[int, str], None]) -> None:
        self._allow = allow
        self.fail = refuse

    def reply(self, _message: bytes) -> None:
        self._allow()
