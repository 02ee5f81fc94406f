"""Combines equal watches of many clients into one at the members."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.errors import RpcError
from pykvd.methods import RANGE, WATCH
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.upstream import metadata_of
from pykvd.shield import shield
from pykvd.status import Code
from pykvd.transport.grpc import frame_message

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from pykvd.client.transport import AsyncStream, Metadata
    from pykvd.proxy.namespace import Namespace
    from pykvd.proxy.upstream import Upstream
    from pykvd.transport import Stream, StreamReceiver

#: Events that a shared watch keeps for clients that start slightly in the past.
HISTORY: Final = 1000
#: Seconds before a lost watch is resumed.
RETRY_AFTER: Final = 0.5
_LOST: Final = frozenset({Code.UNAVAILABLE, Code.CANCELLED, Code.INTERNAL, Code.UNKNOWN})

Selector = tuple[bytes, "Metadata"]


class Watches:
    """All shared watches of a proxy. `revision` is the newest that its clients have written."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        self.upstream = upstream
        self.namespace = namespace
        self.revision = 0
        #: Counts: watches of clients, those that share another one's, and events sent again.
        self.clients = self.joined = self.coalesced = 0
        self._shared: dict[Selector, list[SharedWatch]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def upstream_watches(self) -> int:
        """The number of watches at the members."""
        return sum(map(len, self._shared.values()))

    def open(self, stream: Stream) -> StreamReceiver:
        """Serve the stream of a client."""
        stream.send_headers()
        return _Client(self, stream)

    def run(self, work: Coroutine[object, object, None]) -> None:
        """Run a task that the proxy cancels when it ends."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def find(self, selector: Selector, start: int) -> SharedWatch:
        """Return a shared watch that has all events from `start` on; 0 means from now on."""
        group = self._shared.setdefault(selector, [])
        for shared in group:
            if shared.covers(start):
                self.joined += 1
                return shared
        shared = SharedWatch(self, selector, start)
        group.append(shared)
        return shared

    def forget(self, shared: SharedWatch) -> None:
        """A shared watch has ended."""
        group = self._shared.get(shared.selector, [])
        if shared in group:
            group.remove(shared)
        if not group:
            self._shared.pop(shared.selector, None)

    def close(self) -> None:
        """End everything."""
        for group in list(self._shared.values()):
            for shared in list(group):
                shared.close()
        for task in self._tasks:
            task.cancel()


class SharedWatch:
    """One watch at a member; if that is lost, it is resumed at another one."""

    def __init__(self, owner: Watches, selector: Selector, start: int) -> None:
        self.selector = selector
        self.receivers: dict[Receiver, None] = {}
        self._owner = owner
        self._joining = 0
        #: The history has all events from this revision on.
        self._first = start
        self._next = start
        self._header = rpc.ResponseHeader()
        self._history: deque[kvpb.Event] = deque()
        self._stream: AsyncStream | None = None
        self._opened: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._progress: list[asyncio.Future[int]] = []
        self._task = asyncio.get_running_loop().create_task(self._run())

    def covers(self, start: int) -> bool:
        """Whether this watch has all events for a client that starts at a revision."""
        return not self._task.done() and (
            not start or (self._opened.done() and self._first <= start)
        )

    async def join(self, receiver: Receiver) -> None:
        """Send a client the confirmation, the events since its start, and then all new ones."""
        self._joining += 1
        try:
            await shield(self._opened)
        finally:
            self._joining -= 1
        if not receiver.next:
            receiver.next = max(self._next, self._owner.revision + 1)
        receiver.confirm(self._header)
        missed = [event for event in self._history if event.kv.mod_revision >= receiver.next]
        if missed:
            receiver.take(_Batch(rpc.WatchResponse(header=self._header, events=missed)))
        self.receivers[receiver] = None

    def leave(self, receiver: Receiver) -> None:
        """Forget a client; the last one ends the watch."""
        self.receivers.pop(receiver, None)
        if not self.receivers and not self._joining:
            self.close()

    def close(self) -> None:
        """End the watch at the member."""
        self._owner.forget(self)
        self._task.cancel()

    async def progress(self) -> int:
        """Return a revision up to which all events have been sent."""
        answer: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._progress.append(answer)
        if self._stream:
            request = rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())
            self._stream.send(request.SerializeToString())
        return await answer

    async def _run(self) -> None:
        try:
            lost = True
            while lost:
                lost = await self._follow()
                await asyncio.sleep(RETRY_AFTER if lost else 0)
        finally:
            self._owner.forget(self)
            self._opened.cancel()
            for answer in self._progress:
                answer.cancel()

    async def _follow(self) -> bool:
        """Run the watch; returns True if the stream was lost, False if the watch has ended."""
        create = rpc.WatchCreateRequest.FromString(self.selector[0])
        create.start_revision = self._next
        try:
            self._stream = await self._owner.upstream.stream(WATCH.path, self.selector[1])
            request = rpc.WatchRequest(create_request=create)
            self._stream.send(request.SerializeToString())
            while (message := await self._stream.receive()) is not None:
                if self._take(rpc.WatchResponse.FromString(message)):
                    return False
        except RpcError as error:
            if error.code not in _LOST:
                self._end(rpc.WatchResponse(canceled=True, cancel_reason=error.message))
                return False
        finally:
            if self._stream:
                self._stream.close()
        return True

    def _take(self, response: rpc.WatchResponse) -> bool:
        """Forward a response; returns whether it was the last."""
        revision = response.header.revision
        if response.watch_id < 0 and not response.created:
            for answer in self._progress:
                if not answer.done():
                    answer.set_result(revision)
            self._progress.clear()
            return False
        if response.canceled:
            self._end(response)
            return True
        self._header = response.header
        if response.created:
            self._next = self._next or revision + 1
            self._first = self._first or self._next
            if not self._opened.done():
                self._opened.set_result(None)
            return False
        self._owner.namespace.leave(event.kv for event in response.events)
        self._owner.namespace.leave(
            event.prev_kv for event in response.events if event.HasField("prev_kv")
        )
        self._history.extend(response.events)
        while len(self._history) > HISTORY:
            self._first = self._history.popleft().kv.mod_revision + 1
        if response.events and not response.fragment:
            self._next = response.events[-1].kv.mod_revision + 1
        self._owner.coalesced += max(0, len(self.receivers) - 1) * len(response.events)
        batch = _Batch(response)
        for receiver in list(self.receivers):
            receiver.take(batch)
        return False

    def _end(self, response: rpc.WatchResponse) -> None:
        """Forward that the member has ended or refused the watch."""
        self._header = response.header
        if not self._opened.done():
            self._opened.set_exception(_CancelledError(response))
            self._opened.exception()
        for receiver in list(self.receivers):
            receiver.cancelled(response)


class _CancelledError(Exception):
    """A member has refused a watch; the argument is its response."""

    def __init__(self, response: rpc.WatchResponse) -> None:
        super().__init__(response.cancel_reason)
        self.response = response


class _Batch:
    """A response, encoded once for all watches that have the same id."""

    def __init__(self, response: rpc.WatchResponse) -> None:
        self.response = response
        self.first = response.events[0].kv.mod_revision if response.events else 0
        self._framed: dict[int, bytes] = {}

    def framed(self, watch_id: int) -> bytes:
        """Return the message for a watch."""
        if watch_id not in self._framed:
            self.response.watch_id = watch_id
            self._framed[watch_id] = frame_message(self.response.SerializeToString())
        return self._framed[watch_id]


class Receiver:
    """One watch of one client; `next` is the first revision not sent yet, 0 for now."""

    def __init__(self, stream: Stream, watch_id: int, selector: Selector, start: int) -> None:
        self.id = watch_id
        self.selector = selector
        self.next = start
        self.shared: SharedWatch | None = None
        #: Whether events were held back because the client reads slowly.
        self.lags = False
        self._confirmed = False
        self._stream = stream

    def confirm(self, header: rpc.ResponseHeader) -> None:
        """Confirm the watch to the client."""
        if not self._confirmed:
            self._confirmed = True
            response = rpc.WatchResponse(header=header, watch_id=self.id, created=True)
            self._stream.send(response.SerializeToString())

    def take(self, batch: _Batch) -> None:
        """Send events, unless the client has them or reads too slowly."""
        if self.lags or self._stream.congested:
            self.lags = True
            return
        if batch.first and batch.first < self.next:
            events = [e for e in batch.response.events if e.kv.mod_revision >= self.next]
            if not events:
                return
            batch = _Batch(rpc.WatchResponse(header=batch.response.header, events=events))
        self._stream.send_shared(batch.framed(self.id))
        if batch.first and not batch.response.fragment:
            self.next = batch.response.events[-1].kv.mod_revision + 1

    def cancelled(self, response: rpc.WatchResponse) -> None:
        """Send the client the end of the watch."""
        answer = rpc.WatchResponse()
        answer.CopyFrom(response)
        answer.watch_id = self.id
        self._stream.send(answer.SerializeToString())


class _Client:
    """The watches of one stream; implements StreamReceiver."""

    def __init__(self, owner: Watches, stream: Stream) -> None:
        self._owner = owner
        self._stream = stream
        self._metadata = metadata_of(stream.metadata)
        self._receivers: dict[int, Receiver] = {}
        self._next_id = 0

    def message_received(self, message: bytes) -> None:
        """Create, cancel or report progress."""
        request = rpc.WatchRequest.FromString(message)
        match request.WhichOneof("request_union"):
            case "create_request":
                self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                self._owner.run(self._report())

    def _create(self, request: rpc.WatchCreateRequest) -> None:
        watch_id, start = request.watch_id, request.start_revision
        if watch_id in self._receivers and watch_id:
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
            refusal = rpc.WatchResponse(
                watch_id=-1, created=True, canceled=True, cancel_reason=reason
            )
            self._stream.send(refusal.SerializeToString())
            return
        while not watch_id and self._next_id in self._receivers:
            self._next_id += 1
        watch_id = watch_id or self._next_id
        request.ClearField("watch_id")
        request.ClearField("start_revision")
        if not (request.key or request.range_end):
            request.key = b"\0"
        self._owner.namespace.enter_range(request)
        selector = request.SerializeToString(deterministic=True), self._metadata
        receiver = self._receivers[watch_id] = Receiver(self._stream, watch_id, selector, start)
        self._owner.clients += 1
        self._owner.run(self._join(receiver))

    async def _join(self, receiver: Receiver) -> None:
        """Begin or continue to send events."""
        shared = receiver.shared = self._owner.find(receiver.selector, receiver.next)
        try:
            await shared.join(receiver)
        except _CancelledError as error:
            self._receivers.pop(receiver.id, None)
            response = rpc.WatchResponse()
            response.CopyFrom(error.response)
            response.watch_id, response.created = -1, True
            self._stream.send(response.SerializeToString())
        except asyncio.CancelledError:
            return  # the proxy stops
        if self._receivers.get(receiver.id) is not receiver:
            shared.leave(receiver)

    def _cancel(self, watch_id: int) -> None:
        receiver = self._receivers.pop(watch_id, None)
        if receiver is None:
            return
        self._owner.clients -= 1
        if receiver.shared:
            receiver.shared.leave(receiver)
        response = rpc.WatchResponse(watch_id=watch_id, canceled=True)
        self._stream.send(response.SerializeToString())

    async def _report(self) -> None:
        """Answer with a revision up to which the client has got all events."""
        shared = {receiver.shared for receiver in self._receivers.values() if receiver.shared}
        try:
            if shared:
                revision = min(await asyncio.gather(*(each.progress() for each in shared)))
            else:
                request = rpc.RangeRequest(key=b"\0", limit=1, keys_only=True)
                reply = await self._owner.upstream.unary(
                    RANGE.path, request.SerializeToString(), metadata=self._metadata
                )
                revision = rpc.RangeResponse.FromString(reply).header.revision
        except (RpcError, asyncio.CancelledError):
            return  # the client asks again
        response = rpc.WatchResponse(header=rpc.ResponseHeader(revision=revision), watch_id=-1)
        self._stream.send(response.SerializeToString())

    def writable(self) -> None:
        """The client reads again: send the events that were held back."""
        for receiver in self._receivers.values():
            if receiver.lags and receiver.shared:
                receiver.lags = False
                receiver.shared.leave(receiver)
                self._owner.run(self._join(receiver))

    def half_closed(self) -> None:
        """Nothing to do: the watches continue after the client's last request."""

    def closed(self) -> None:
        """The client is gone."""
        self._owner.clients -= len(self._receivers)
        receivers, self._receivers = self._receivers, {}
        for receiver in receivers.values():
            if receiver.shared:
                receiver.shared.leave(receiver)
