"""The watches that a proxy has at the members, and how equal watches are merged.

A *feed* is one watch at a member, and its *subscribers* are the watches of clients that get its
events. Every watch of a client begins as a feed of its own, with that client's credentials: the
member authorises it, confirms it and sends its history. A feed is *level* once it has all events up
to that confirmation. It then hands its subscribers over to an equal level feed at the same member,
provided that this feed has not passed them. A feed that loses its member is split up again.

Only feeds with the same credentials are equal, so that the member ends exactly the watches that
lose their permission.
"""

from __future__ import annotations

import asyncio
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from pykvd.api.v3.guard import REQUIRE_LEADER
from pykvd.client.core.login import OFFERS
from pykvd.client.core.markers import (
    PROGRESS_REQUEST,
    MarkerRefusedError,
    Markers,
    may_have_more,
    needs_markers,
)
from pykvd.client.core.watch_creations import FIRST_WATCH_ID
from pykvd.client.transport import CallError
from pykvd.common import clocks
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.methods import RANGE, STATUS, WATCH
from pykvd.common.tasks import Tasks, shield
from pykvd.net.transport.grpc import frame_message
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.race import Race
from pykvd.proxy.upstream import credentials_of, unreachable

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.client.core.namespace import Namespace
    from pykvd.client.transport import AsyncStream, Metadata
    from pykvd.proxy.upstream import Upstream

#: Seconds before a watch that has lost its member is resumed.
RESUME_AFTER: Final = 0.02
#: Seconds between two further attempts to resume a watch.
RETRY_AFTER: Final = 0.5
#: Seconds that a watch waits for one member's confirmation before another member is asked too. That
#: is less than clients wait for the proxy. Nothing else detects a hung member behind nginx, which
#: has no timeout before a stream's first response and answers pings by itself.
CONFIRM_PATIENCE: Final = 2.0
#: Seconds that a stopping proxy waits for the members' last progress reports.
LAST_PROGRESS_S: Final = 2.0
#: Seconds for a member to tell its version, which decides how progress is requested.
VERSION_TIMEOUT: Final = 5.0
#: The status codes for a caller that lacks a permission, a valid token, or a user name.
_REFUSED: Final = frozenset({Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.INVALID_ARGUMENT})
_LOST: Final = frozenset(
    {Code.UNAVAILABLE, Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.INTERNAL, Code.UNKNOWN}
)


class Subscriber(Protocol):
    """A client's watch, as seen by the proxy's own watch at a member that supplies its events."""

    #: The watch's create request without its ID and start revision. Client watches for which this
    #: is equal can share one watch at a member (a feed).
    selector: bytes
    metadata: Metadata
    #: Whether a member has confirmed another watch of the same client stream, and so has accepted
    #: the same token.
    was_token_accepted: bool
    #: The start revision that the client asked for; 0 means from now on.
    start: int
    #: The client needs no event before this revision. The value may be outdated while a watch at a
    #: member (`feed`) serves this client, because that keeps its own, later position.
    next: int
    #: The newest store revision that a member has reported for this watch; 0 until the watch is
    #: confirmed.
    revision: int
    feed: Feed | None

    def created(self, response: rpc.WatchResponse) -> None:
        """Take a member's confirmation or refusal of the watch, also after it was resumed."""

    def deliver(self, batch: EventBatch) -> None:
        """Send events or a progress notification to the client."""

    def canceled(self, response: rpc.WatchResponse) -> None:
        """Tell the client that the member has ended its watch."""

    def fail(self, error: RpcError) -> None:
        """End the client's whole watch stream with an error."""


class EventBatch:
    """The events of whole revisions: one watch response of a member, or all its fragments.

    A batch is encoded once for each watch ID, however many clients get it.
    """

    def __init__(self, responses: list[rpc.WatchResponse]) -> None:
        self._responses = responses
        self._framed: dict[int, list[bytes]] = {}
        self.revision = responses[-1].header.revision
        self.events = sum(len(each.events) for each in responses)
        #: The revisions of the first and the last event; both are `revision` without events.
        self.first = responses[0].events[0].kv.mod_revision if self.events else self.revision
        self.last = responses[-1].events[-1].kv.mod_revision if self.events else self.revision

    def since(self, revision: int) -> EventBatch:
        """Return this batch's events from `revision` on; the batch must reach that revision."""
        if revision <= self.first:
            return self
        parts = (
            rpc.WatchResponse(
                header=each.header,
                fragment=each.fragment,
                events=[event for event in each.events if event.kv.mod_revision >= revision],
            )
            for each in self._responses
        )
        return EventBatch([part for part in parts if part.events])

    def framed(self, watch_id: int) -> list[bytes]:
        """The batch as encoded gRPC messages for the watch with this ID."""
        if watch_id not in self._framed:
            for response in self._responses:
                response.watch_id = watch_id
            self._framed[watch_id] = [
                frame_message(response.SerializeToString()) for response in self._responses
            ]
        return self._framed[watch_id]


class Feeds:
    """The registry of the proxy's own watches at the members, by which equal ones are merged."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        self.upstream = upstream
        self.namespace = namespace
        #: The newest revision of the store that the proxy has seen.
        self.revision = 0
        #: For the metrics: the events that the proxy did not have to fetch separately, because
        #: several clients share one watch at a member.
        self.coalesced = 0
        self.running: set[Feed] = set()
        #: The proxy's watches at members that have caught up, and so can serve further clients; by
        #: request, credentials and member.
        self.shared: dict[object, Feed] = {}
        self.tasks = Tasks()
        #: The members' version: empty if they refuse to tell it, and None until a member has
        #: responded.
        self.version: str | None = None
        self._fetching_version: asyncio.Task[None] | None = None

    def fetch_version(self, metadata: Metadata) -> None:
        """Ask a member for its version, and then send the progress requests that depend on it."""
        if self._fetching_version is None or self._fetching_version.done():
            self._fetching_version = self.tasks.start(self._fetch_version(metadata))

    async def _fetch_version(self, metadata: Metadata) -> None:
        until = clocks.monotonic() + VERSION_TIMEOUT
        try:
            status = await self.upstream.unary(STATUS.path, b"", until, metadata)
            self.version = rpc.StatusResponse.FromString(status).version
        except RpcError as error:
            if error.code not in _REFUSED:
                # The version stays unknown, so the next progress request asks for it again.
                return
            # The member has refused to tell its version. The old etcd releases whose watch progress
            # reports are unreliable never refuse that, so this member's reports need no check.
            self.version = ""
        for feed in self.running:
            feed.send_progress_request()

    async def report_progress(self) -> None:
        """Send all watches their progress before the proxy stops.

        Otherwise a quiet watch would resume at an old revision, which may be compacted by then.
        """
        if reports := [self.tasks.start(feed.report_progress()) for feed in self.running]:
            await asyncio.wait(reports, timeout=LAST_PROGRESS_S)

    def close(self) -> None:
        """End all watches at the members."""
        self.tasks.cancel()


class Feed:
    """One watch at a member, whose events go to one or more watches of clients.

    The subscribers have all their events before revision `next`.
    """

    def __init__(self, feeds: Feeds, subscriber: Subscriber) -> None:
        self.next = subscriber.next
        self._feeds = feeds
        self._subscribers: dict[Subscriber, None] = {}
        #: The header of the member's confirmation of this watch.
        self._created = rpc.ResponseHeader()
        #: The start revision that the member was asked for.
        self._start = 0
        self._revision = 0
        self._key: object = None
        self._overlap = 1
        self._stream: AsyncStream | None = None
        #: The endpoints that have refused the client's auth token for this watch, one per attempt.
        self._refused_at: list[str] = []
        #: The watch's ID on the stream to the member, once the member has confirmed the watch.
        self._watch_id: int | None = None
        self._fragments: list[rpc.WatchResponse] = []
        #: Checks an old etcd's unreliable progress reports on the present stream, by opening probe
        #: watches ("markers"); None if the members need no check.
        self._markers: Markers | None = None
        self._progress: asyncio.Future[rpc.ResponseHeader | None] | None = None
        self._adopt([subscriber])
        feeds.running.add(self)
        self._task = feeds.tasks.start(self._run())

    def _adopt(self, subscribers: Iterable[Subscriber]) -> None:
        for subscriber in subscribers:
            self._subscribers[subscriber] = None
            subscriber.feed = self

    def leave(self, subscriber: Subscriber) -> None:
        """Stop serving a client's watch and save its position; end this watch if none is left."""
        del self._subscribers[subscriber]
        subscriber.feed = None
        subscriber.next = max(subscriber.next, self.next)
        subscriber.revision = max(subscriber.revision, self._revision)
        if not self._subscribers:
            self._disconnect()
            self._feeds.running.discard(self)
            self._task.cancel()

    def ask_progress(self) -> asyncio.Future[rpc.ResponseHeader | None]:
        """Request this watch's progress; the future gets the response's header, or else None.

        A member ignores the request while the watch is catching up or waits for its start.
        """
        progress = self._progress or asyncio.get_running_loop().create_future()
        self._progress = progress
        self.send_progress_request()
        return progress

    def send_progress_request(self) -> None:
        """Send the member a progress request, if one is wanted and the watch is confirmed."""
        if self._progress is None or self._stream is None or self._watch_id is None:
            return
        subscriber = next(iter(self._subscribers))
        if self._watch_id != FIRST_WATCH_ID:
            # The endpoint is etcd's grpc-proxy, which assigns its own watch IDs and drops progress
            # requests, so report no progress. Nor try to learn it from an extra watch that etcd
            # cancels as compacted: etcd's proxy would merge that with other clients' watches of
            # these keys, which would be cancelled too.
            self._answer_progress(None)
        elif self._feeds.version is None:
            self._feeds.fetch_version(subscriber.metadata)
        elif needs_markers(self._feeds.version):
            watch = rpc.WatchCreateRequest.FromString(subscriber.selector)
            self._markers = self._markers or Markers(watch, self._watch_id, self._stream.send)
            self._markers.ask_progress()
        else:
            self._stream.send(PROGRESS_REQUEST)

    async def report_progress(self) -> None:
        """Send the subscribers a progress notification, if they asked for notifications."""
        subscriber = next(iter(self._subscribers), None)
        if not (subscriber and self._stream):
            return
        if rpc.WatchCreateRequest.FromString(subscriber.selector).progress_notify:
            # Copy the list of client watches before waiting: the member's response may move them to
            # another watch at the member, with which this one is merged.
            subscribers = list(self._subscribers)
            if header := await shield(self.ask_progress()):
                batch = EventBatch([rpc.WatchResponse(header=header)])
                for each in subscribers:
                    if each.feed:
                        each.deliver(batch)

    def _answer_progress(self, header: rpc.ResponseHeader | None) -> None:
        if self._progress:
            self._progress.set_result(header)
            self._progress = None

    def _disconnect(self) -> None:
        if self._feeds.shared.get(self._key) is self:
            del self._feeds.shared[self._key]
        if self._stream:
            self._stream.close()
        self._stream = self._watch_id = self._markers = None
        self._fragments = []
        self._answer_progress(None)

    async def _run(self) -> None:
        while self._subscribers:
            subscriber = next(iter(self._subscribers))
            race = Race(
                self._feeds.upstream,
                WATCH.path,
                subscriber.metadata,
                needs_leader=_wants_leader(subscriber),
            )
            try:
                await self._follow(subscriber, race)
            except RpcError as error:
                if self._may_offer_token_again(subscriber, error.message):
                    self._refused_at.append(race.endpoint)
                    continue
                if _is_final(error, subscriber):
                    self._fail(error)
            finally:
                was_confirmed = self._watch_id is not None
                race.close()
                self._disconnect()
            await asyncio.sleep(RESUME_AFTER if was_confirmed else RETRY_AFTER)

    def _may_offer_token_again(self, subscriber: Subscriber, reason: str) -> bool:
        """Whether to retry a new watch at another member, after one has refused its auth token.

        In a rolling change of `--auth-token`, a token is valid on only some members. The client
        cannot mend that by itself: on a new stream its watches would go to different members again.
        """
        return (
            reason.endswith(Failure.INVALID_TOKEN.text)
            and subscriber.was_token_accepted
            and not subscriber.revision
            and len(self._refused_at) < OFFERS
        )

    def _fail(self, error: RpcError) -> None:
        while self._subscribers:
            next(iter(self._subscribers)).fail(error)

    async def _open(self, subscriber: Subscriber, race: Race) -> bytes:
        """Create the watch at any member, and return its first response. Raises RpcError.

        Clients that require a leader are told if no member can be reached. They may turn to another
        proxy, give up, or check afterwards whether the cluster was restored.
        """
        others = len(self._feeds.upstream) - 1
        just_refused = self._refused_at[-others:] if others else ()
        try:
            return await race.run(partial(self._create, subscriber), CONFIRM_PATIENCE, just_refused)
        except CallError as error:
            if error.sent:
                raise
            reason = error.message
        if _wants_leader(subscriber):
            # Delay the error, because etcd's older clients reconnect without a pause.
            await asyncio.sleep(RETRY_AFTER)
            self._fail(unreachable(reason))
        raise unreachable(reason)

    def _create(self, subscriber: Subscriber, stream: AsyncStream) -> None:
        """Send the watch's create request on a new stream to a member."""
        # When a shared watch reconnects, each of its other clients gets a separate watch at a
        # member. Do that only now that a member is reachable, so that during an outage one watch
        # retries for all of them.
        for other in [each for each in self._subscribers if each is not subscriber]:
            self.leave(other)
            Feed(self._feeds, other)
        self.next = max(self.next, subscriber.next)
        create = rpc.WatchCreateRequest.FromString(subscriber.selector)
        # Resume the watch one revision early. The next revision may not exist yet, and a member
        # sends no progress reports for a watch whose start revision is in the future.
        early = self._overlap if subscriber.revision and self.next > subscriber.start else 0
        create.start_revision = self._start = self.next - early
        create.watch_id = FIRST_WATCH_ID
        stream.send(rpc.WatchRequest(create_request=create).SerializeToString())

    async def _follow(self, subscriber: Subscriber, race: Race) -> None:
        """Run this watch at a member with one client's credentials, until the stream ends.

        Raises RpcError.
        """
        known = self._feeds.revision
        first: bytes | None = await self._open(subscriber, race)
        stream = self._stream = race.stream
        is_early = self._start < self.next
        while self._subscribers and (message := first or await stream.receive()) is not None:
            first = None
            response = self._without_markers(rpc.WatchResponse.FromString(message))
            if response is None:
                continue
            if response.created:
                if self._may_offer_token_again(subscriber, response.cancel_reason):
                    raise Failure.INVALID_TOKEN.error()
                if not response.canceled:
                    await self._check_revision(subscriber, response.header, known)
                    self._watch_id = response.watch_id
                self._confirm(subscriber, response)
                self.send_progress_request()
            elif is_early and response.compact_revision == self.next:
                self._overlap = 0
                return
            else:
                before = self.next
                self._take(response)
                is_etcds_proxy = self._watch_id != FIRST_WATCH_ID
                if is_etcds_proxy and self.next > before and may_have_more(response):
                    # The endpoint is etcd's grpc-proxy. After one batch of past events, it treats a
                    # watch as caught up and may merge it with another, which would lose the
                    # remaining past events. So end this watch, and open a new one from the next
                    # revision.
                    return
            if self._subscribers:
                self._merge()

    def _without_markers(self, response: rpc.WatchResponse) -> rpc.WatchResponse | None:
        """Filter out responses about the extra watches that only verify etcd's progress reports."""
        if self._markers is None:
            return response
        try:
            return self._markers.receive(response)
        except MarkerRefusedError:
            # With old etcd releases, the proxy verifies a progress report by opening a short-lived
            # second watch. etcd has refused that watch because the auth token has expired, so
            # report only the revision up to which events were delivered.
            response.header.revision = min(self.next - 1, self._revision)
            self._answer_progress(response.header)
            return None

    async def _check_revision(
        self, subscriber: Subscriber, header: rpc.ResponseHeader, known: int
    ) -> None:
        """Handle a member whose revision is below one that the client or the proxy has seen.

        A linearizable read distinguishes a lagging member from a cluster that was restored.
        """
        seen = max(subscriber.revision, self._revision)
        if header.revision >= (seen if self.next else known):
            return
        key = rpc.WatchCreateRequest.FromString(subscriber.selector).key
        request = rpc.RangeRequest(key=key, count_only=True).SerializeToString()
        with closing(Race(self._feeds.upstream, RANGE.path, subscriber.metadata)) as race:
            answer = await race.run(lambda each: each.send(request, last=True), CONFIRM_PATIENCE)
        now = rpc.RangeResponse.FromString(answer).header.revision
        if now < known:
            self._feeds.revision = now
        if now < seen:
            self._fail(not_resumed(f"the cluster went back from revision {seen} to {now}"))
        elif not self.next:
            # A watch without a start revision must begin after all acknowledged writes. This member
            # has not applied them yet, so use the revision of the linearizable read.
            header.revision = now

    def _confirm(self, subscriber: Subscriber, response: rpc.WatchResponse) -> None:
        if subscriber.feed is not self:
            return
        self._refused_at.clear()
        header = self._created = response.header
        # etcd's grpc-proxy confirms a watch with the requested revision, which the store may not
        # have reached. So that value says nothing about the store.
        if header.revision != self._start:
            self._feeds.revision = max(self._feeds.revision, header.revision)
        self.next = self.next or header.revision + 1
        credentials = credentials_of(subscriber.metadata)
        self._key = subscriber.selector, credentials, _wants_leader(subscriber), header.member_id
        subscriber.created(response)
        self._revision = max(self._revision, header.revision)

    def _take(self, response: rpc.WatchResponse) -> None:
        revision = response.header.revision
        self._revision = max(self._revision, revision)
        self._feeds.revision = max(self._feeds.revision, revision)
        if response.canceled:
            self._end(response)
        elif response.watch_id < 0:
            self.next = max(self.next, revision + 1)
            self._answer_progress(response.header)
        else:
            self._feeds.namespace.leave_events(response.events)
            self._fragments.append(response)
            if not response.fragment:
                batch, self._fragments = EventBatch(self._fragments), []
                self._deliver(batch)

    def _deliver(self, batch: EventBatch) -> None:
        self._feeds.coalesced += (len(self._subscribers) - 1) * batch.events
        for subscriber in list(self._subscribers):
            subscriber.deliver(batch)
        self.next = max(self.next, batch.last + 1)

    def _end(self, response: rpc.WatchResponse) -> None:
        for subscriber in list(self._subscribers):
            self.leave(subscriber)
            if 0 < response.compact_revision <= subscriber.next:
                # The member has cancelled the shared watch because of a compaction, but this client
                # needs none of the compacted revisions. So give it a new watch at a member.
                Feed(self._feeds, subscriber)
            else:
                subscriber.canceled(response)

    def _merge(self) -> None:
        """Once caught up, move this watch's clients to an equal shared watch, or share this one."""
        if not self._created.revision < self.next <= self._revision + 1 or self._fragments:
            return
        shared = self._feeds.shared.setdefault(self._key, self)
        # Do not move clients to a shared watch whose start revision is still in the future: the
        # member sends that watch no progress reports, which these clients may need.
        has_started = shared._start <= max(self._revision, self._start)
        if shared is not self and shared.next <= self.next and has_started:
            subscribers = list(self._subscribers)
            for subscriber in subscribers:
                self.leave(subscriber)
            shared._adopt(subscribers)


def not_resumed(reason: str) -> RpcError:
    """The error that ends a stream whose watches cannot resume; clients log in and reconnect."""
    return RpcError(Code.UNAVAILABLE, f"grpc-proxy: the watch cannot be resumed: {reason}")


def _wants_leader(subscriber: Subscriber) -> bool:
    return (REQUIRE_LEADER, "true") in subscriber.metadata


def _is_final(error: RpcError, subscriber: Subscriber) -> bool:
    """Whether a member's error ends the client's watch stream, instead of being retried."""
    return error.code not in _LOST or (
        Failure.of(error) is Failure.NO_LEADER and _wants_leader(subscriber)
    )
