"""The Watch service of a proxy: the clients' streams, whose events come from `feeds`."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.api.v3.decode import decode
from pykvd.api.v3.watch import DUPLICATE_ID, drops_cancel_reason
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.feeds import EventBatch, Feed, Feeds, not_resumed
from pykvd.proxy.upstream import metadata_of

if TYPE_CHECKING:
    from pykvd.client.core.namespace import Namespace
    from pykvd.net.transport import Stream, StreamReceiver
    from pykvd.proxy.upstream import Upstream

#: The proxy stops reading a client's watch stream while this many requests wait behind a create
#: request.
WAITING_REQUESTS: Final = 100
#: The most times that the proxy asks the members for progress to answer one progress request of a
#: client. It must ask again if it has meanwhile sent the client events newer than the members'
#: answer.
PROGRESS_ROUNDS: Final = 10
#: A member's progress report may never come. While the proxy waits for one, it checks at this
#: interval in seconds whether the client has sent a new progress request, and then asks the member
#: again.
PROGRESS_TIMEOUT: Final = 1.0
_NO_WATCH: Final = -1


class ProxyWatches(Feeds):
    """The proxy's Watch service; `clients` counts the watches that its clients have."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        super().__init__(upstream, namespace)
        self.clients = 0

    @property
    def upstream_watches(self) -> int:
        """The number of watches at the members."""
        return len(self.running)

    def open(self, stream: Stream) -> StreamReceiver:
        """Serve a client's new watch stream."""
        stream.send_headers()
        return _WatchStream(self, stream)


class _Watch:
    """One watch of one client of the proxy; implements `feeds.Subscriber`.

    The watch has no feed while its client reads too slowly, and is then in `paused` of its stream.
    It also has none after the member has ended it.
    """

    def __init__(self, owner: _WatchStream, request: rpc.WatchCreateRequest) -> None:
        self.id = request.watch_id
        self.start = self.next = request.start_revision
        request.ClearField("watch_id")
        request.ClearField("start_revision")
        self.selector = request.SerializeToString(deterministic=True)
        self.metadata = owner.metadata
        self.was_token_accepted = not owner.is_empty
        self.revision = 0
        self.feed: Feed | None = None
        self._owner = owner

    @property
    def position(self) -> int:
        """The revision before which the client has all events of this watch."""
        return max(self.next, self.feed.next) if self.feed else self.next

    def leave(self) -> None:
        """Detach the watch from its feed, so that it gets no further events."""
        if self.feed:
            self.feed.leave(self)

    def created(self, response: rpc.WatchResponse) -> None:
        """Confirm a new watch to the client, or end its stream if a resumed watch is refused."""
        if not self.revision:
            self.revision = response.header.revision
            self._owner.confirm(self, response)
        elif response.canceled:
            self.fail(not_resumed(response.cancel_reason))

    def deliver(self, batch: EventBatch) -> None:
        """Send the client the events that it lacks, or pause its watch if it reads too slowly."""
        owner = self._owner
        position = self.position
        if owner.stream.congested:
            self.leave()
            owner.paused[self] = None
        elif batch.events and batch.last >= position:
            owner.send_batch(self.id, batch.since(position))
        elif not batch.events and batch.revision >= max(position - 1, self.start):
            owner.send_batch(self.id, batch)

    def canceled(self, response: rpc.WatchResponse) -> None:
        """Tell the client that the member has ended its watch.

        After a compaction the watch's ID stays in use, as it does at a member.
        """
        if not response.compact_revision:
            self._owner.remove(self)
        denied = Failure.PERMISSION_DENIED.text
        is_last = self._owner.is_empty and response.cancel_reason.endswith(denied)
        if is_last and drops_cancel_reason(self._owner.stream):
            self.fail(RpcError(Code.UNAVAILABLE, denied))
            return
        response.watch_id = self.id
        self._owner.send(response)

    def fail(self, error: RpcError) -> None:
        """End the client's whole watch stream with an error."""
        self._owner.stream.finish(error.code, error.message)
        self._owner.closed()


class _WatchStream:
    """One client's watch stream at the proxy, with its watches; implements StreamReceiver.

    Requests are handled one at a time, so that they get their responses in order.
    """

    def __init__(self, feeds: ProxyWatches, stream: Stream) -> None:
        self.stream = stream
        self.metadata = metadata_of(stream.metadata)
        self.paused: dict[_Watch, None] = {}
        self._feeds = feeds
        self._watches: dict[int, _Watch] = {}
        self._next_id = 0
        self._requests: deque[rpc.WatchRequest] = deque()
        self._creating: _Watch | None = None
        #: The header of the last confirmation from a member, reused for responses that the proxy
        #: makes itself.
        self._header = rpc.ResponseHeader()
        #: The newest revision that the client has been sent. A progress report must not be below
        #: it.
        self._sent = 0
        self._rounds = 0
        self._reporting: asyncio.Task[None] | None = None

    @property
    def is_empty(self) -> bool:
        """Whether the stream has no confirmed watch."""
        return not self._watches

    def send(self, response: rpc.WatchResponse) -> None:
        """Send one watch response to the client."""
        self.stream.send(response.SerializeToString())

    def send_batch(self, watch_id: int, batch: EventBatch) -> None:
        """Send events, or a progress notification, of one watch."""
        self._sent = max(self._sent, batch.last)
        for message in batch.framed(watch_id):
            self.stream.send_shared(message)

    # Requests

    def message_received(self, message: bytes) -> None:
        """Queue a client's request to create a watch, cancel one, or report progress."""
        self._requests.append(decode(rpc.WatchRequest, message))
        if len(self._requests) > WAITING_REQUESTS:
            self.stream.pause_reading()
        self._handle_requests()

    def _handle_requests(self) -> None:
        while self._requests and not self._creating:
            request = self._requests.popleft()
            match request.WhichOneof("request_union"):
                case "create_request":
                    self._create(request.create_request)
                case "cancel_request":
                    self._cancel(request.cancel_request.watch_id)
                case "progress_request":
                    self._ask_progress()
        if not self._requests:
            self.stream.resume_reading()

    def _create(self, request: rpc.WatchCreateRequest) -> None:
        request.key = request.key or FROM_KEY
        self._feeds.namespace.enter_range(request)
        self._creating = _Watch(self, request)
        Feed(self._feeds, self._creating)

    def confirm(self, watch: _Watch, response: rpc.WatchResponse) -> None:
        """Forward the member's response to a create request, with this stream's watch ID."""
        if not response.canceled and watch.id and watch.id in self._watches:
            response.canceled = True
            response.cancel_reason = DUPLICATE_ID
        if response.canceled:
            watch.leave()
            response.watch_id = _NO_WATCH
        else:
            response.watch_id = watch.id = watch.id or self._free_id()
            self._watches[watch.id] = watch
            self._feeds.clients += 1
            self._sent = max(self._sent, response.header.revision)
        self._header.CopyFrom(response.header)
        self.send(response)
        self._creating = None
        # Handle the client's next watch request only in a later iteration of the event loop,
        # because our caller is still processing the member's confirmation of this watch.
        asyncio.get_running_loop().call_soon(self._handle_requests)

    def _free_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def remove(self, watch: _Watch) -> None:
        """Forget a watch, and free its id."""
        del self._watches[watch.id]
        watch.leave()
        self.paused.pop(watch, None)
        self._feeds.clients -= 1

    def _cancel(self, watch_id: int) -> None:
        watch = self._watches.get(watch_id)
        if watch is None:
            return
        self.remove(watch)
        self._header.revision = max(self._feeds.revision, watch.revision)
        self.send(rpc.WatchResponse(header=self._header, watch_id=watch_id, canceled=True))

    # Progress

    def _ask_progress(self) -> None:
        self._rounds = PROGRESS_ROUNDS
        if self._reporting is None or self._reporting.done():
            self._reporting = self._feeds.tasks.start(self._report_progress())

    async def _report_progress(self) -> None:
        """Ask the members for progress, and report a revision that all watches have reached."""
        while self._rounds:
            self._rounds = left = self._rounds - 1
            watches = self._watches.values()
            feeds = {watch.feed for watch in watches if watch.feed}
            if not watches or not all(watch.feed for watch in watches):
                # Like a member, the proxy reports progress only if all watches of the stream are up
                # to date.
                return
            answers = pending = {feed.ask_progress() for feed in feeds}
            while pending and self._rounds == left:
                _, pending = await asyncio.wait(pending, timeout=PROGRESS_TIMEOUT)
            headers = [header for each in answers - pending if (header := each.result())]
            answered = len(headers) == len(answers) and self._send_progress(headers)
            if answered and self._rounds == left:
                return

    def _send_progress(self, headers: list[rpc.ResponseHeader]) -> bool:
        """Send the client a progress report, if due; False if it already got newer events."""
        response = rpc.WatchResponse(watch_id=_NO_WATCH, header=headers[0])
        newest = max(header.revision for header in headers)
        watches = self._watches.values()
        if not watches or any(watch.start > newest for watch in watches):
            return True
        revision = min(newest, *(watch.position - 1 for watch in watches))
        if revision < max(self._sent, *(watch.next - 1 for watch in watches)):
            return False
        response.header.revision = self._sent = revision
        self.send(response)
        return True

    # The connection

    def writable(self) -> None:
        """Resume the watches that were paused, now that the client reads again."""
        paused, self.paused = self.paused, {}
        for watch in paused:
            Feed(self._feeds, watch)

    def half_closed(self) -> None:
        """Nothing to do: the watches continue after the client's last request."""

    def closed(self) -> None:
        """Drop all watches and pending requests, because the client's stream has ended."""
        if self._creating:
            self._creating.leave()
            self._creating = None
        for watch in self._watches.values():
            watch.leave()
        self._feeds.clients -= len(self._watches)
        self._watches.clear()
        self.paused.clear()
        self._requests.clear()
        if self._reporting:
            self._reporting.cancel()
