"""`/v2/keys`: reads, changes and watches over HTTP."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.api.v2.answers import cluster_header, encode, encode_listing, json_response, wrong_method
from pykvd.api.v2.changes import ENDINGS
from pykvd.api.v2.errors import RAFT_INTERNAL, V2Error
from pykvd.api.v2.forms import KEYS, path_of, read_query
from pykvd.api.v2.nodes import to_bytes
from pykvd.api.v2.watches import V2Watcher
from pykvd.api.v3.read_scheduler import ReadScheduler
from pykvd.cluster.node.observation.describe import describe
from pykvd.cluster.node.observation.slow import SlowRequest
from pykvd.common.clocks import perf_counter
from pykvd.common.steps import finish
from pykvd.net.http import Response
from pykvd.net.http.message import JSON
from pykvd.net.http.tasks import async_handler
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.errors import CORRUPT_TEXT

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.api.v2.changes import V2Event
    from pykvd.api.v2.forms import Query
    from pykvd.api.v2.store import V2Store
    from pykvd.api.v2.users import Users, V2Login
    from pykvd.net.http import Exchange, Handler
    from pykvd.net.http.message import Headers

_METHODS: Final = ("HEAD", "GET", "PUT", "POST", "DELETE")


class Keys:
    """The HTTP handler of `/v2/keys`, which reads, changes and watches v2 keys."""

    def __init__(self, store: V2Store, users: Users | None, directory: str = "") -> None:
        """Create the handler for the keys of `store`, with paths resolved inside `directory`.

        Without `users`, it checks no permissions.
        """
        self._store = store
        self._users = users
        self._directory = directory
        self._cluster = cluster_header(store.local.cluster_id)
        self._read_scheduler = ReadScheduler(store.local.machine.stopwatch)
        self._handler: Handler = async_handler(self._respond)

    def __call__(self, exchange: Exchange) -> None:
        """Respond to a request for keys, or begin a watch."""
        if exchange.head.method not in _METHODS:
            exchange.respond(wrong_method(*_METHODS))
            return
        self._handler(exchange)

    async def _respond(self, exchange: Exchange) -> Response | None:
        started = perf_counter()
        user = ""
        response = None
        try:
            path = self._directory + path_of(exchange.head).removeprefix(KEYS)
            query = read_query(exchange, path)
            request = query.request
            login = await self._users.log_in(exchange) if self._users else None
            self._permit(login, query)
            user = login.name if login else ""
            self._check_intact()
            if request.action != "get":
                response = await self._change(query, exchange.peer, user)
            elif query.wait and not query.quorum:
                permit = partial(self._permit, login, query)
                V2Watch(exchange, self._store, query, self._headers(), permit).begin()
            else:
                response = await self._read(query, login)
        except V2Error as error:
            headers = (*self._cluster, ("X-Etcd-Index", str(error.index)))
            response = json_response(error.describe(), error.status, headers)
        if response:
            self._observe(exchange, user, response, perf_counter() - started)
        return response

    def _permit(self, login: V2Login | None, query: Query) -> None:
        if self._users:
            self._users.check(login, query.request)

    def _check_intact(self) -> None:
        if self._store.local.corruption:
            raise V2Error(RAFT_INTERNAL, CORRUPT_TEXT)

    def _observe(self, exchange: Exchange, user: str, response: Response, seconds: float) -> None:
        """Count a request in samples of the load, and log it if it was slow."""
        timings = self._store.timings
        peer = exchange.peer
        is_slow = seconds > timings.slow_log.limit and timings.slow_log.budget.take(peer)
        if not (is_slow or timings.usage.samples):
            return
        key = to_bytes(exchange.head.path.removeprefix(KEYS))
        sent = len(exchange.body)
        received = len(response.body)
        timings.usage.add(peer, user, key, requests=1, size=sent + received)
        if is_slow:
            method = f"v2 {exchange.head.method}"
            request = describe(None, RangeRequest(key=key))
            took_us = round(seconds * 1e6)
            status = "OK" if response.status < 400 else "FAILED"
            slow = SlowRequest(peer, user, method, request, sent, received, took_us, status)
            timings.slow_log.write(slow)

    async def _change(self, query: Query, peer: str, user: str) -> Response:
        counts = self._store.state.counts
        try:
            event = await self._store.change(query.request, peer, user)
        except V2Error:
            counts["failed " + query.request.action] += 1
            raise
        created = event.action == "create" or (event.action == "set" and not event.previous)
        silent = query.silent and event.action not in ENDINGS
        fields = {"action": event.action} if silent else event.describe()
        return json_response(fields, 201 if created else 200, self._headers(event.index))

    async def _read(self, query: Query, login: V2Login | None = None) -> Response:
        state = self._store.state
        request = query.request
        if query.quorum:
            await self._store.settle()
        await self._store.whole()
        # Check the permission again: it may have been revoked during the wait.
        self._permit(login, query)
        try:
            node = state.tree.find(request.path)
        except V2Error:
            state.counts["failed get"] += 1
            raise
        state.counts["get"] += 1
        headers = (("Content-Type", JSON), *self._headers())
        work = encode_listing(
            node, self._store.now, recursive=request.recursive, ordered=query.in_order
        )
        if node.is_dir:
            return Response(
                200, headers, await self._read_scheduler.run(work, lambda _: None, lambda: None)
            )
        return Response(200, headers, finish(work))

    def _headers(self, index: int = 0) -> Headers:
        status = self._store.raft.status()
        return (
            *self._cluster,
            ("X-Etcd-Index", str(index or self._store.state.tree.index)),
            ("X-Raft-Index", str(status.commit)),
            ("X-Raft-Term", str(status.term)),
        )


class V2Watch:
    """The HTTP response to a v2 watch: one event, or a stream of all events.

    The watch ends when `permit` raises.
    """

    def __init__(
        self,
        exchange: Exchange,
        store: V2Store,
        query: Query,
        headers: Headers,
        permit: Callable[[], None],
    ) -> None:
        self._permit = permit
        self._exchange = exchange
        self._watches = store.state.watches
        self._index = store.state.tree.index
        self._headers = headers
        self._watcher = V2Watcher(
            query.request.path,
            query.request.recursive,
            query.stream,
            query.wait_index or self._index + 1,
        )

    def begin(self) -> None:
        """Send the response head at once, and then past events from the history.

        etcd sends a stream one past event and then nothing more. Raises V2Error, before anything is
        sent, if the history does not go back far enough.
        """
        past = self._watches.past(self._watcher, self._index)
        self._watcher.listener = self
        exchange = self._exchange
        exchange.begin(200, (("Content-Type", JSON), *self._headers))
        exchange.on_gone = exchange.on_drain = self._end
        if self._watcher.stream or not past:
            self._watches.add(self._watcher)
        for event in past:
            self.deliver(event)

    def deliver(self, event: V2Event) -> None:
        """Send an event to the client, and end the watch unless it is a stream."""
        self._exchange.write(encode(event.describe()) + b"\n")
        # Cut off a client that does not read its events, as etcd does.
        if not self._watcher.stream or self._exchange.congested:
            self._end()

    def recheck(self) -> None:
        """End the watch if its caller has lost the permission for it."""
        try:
            self._permit()
        except V2Error:
            # The HTTP status is already sent, so just end the watch; the client's next request gets
            # the refusal.
            self._end()

    def _end(self) -> None:
        self._watches.remove(self._watcher)
        # Drop the watcher's reference back to this object, to break the reference cycle.
        self._watcher.listener = None
        self._exchange.end()
