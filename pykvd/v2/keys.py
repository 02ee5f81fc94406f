"""`/v2/keys`: reads, changes and watches over HTTP."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.http import Response
from pykvd.http.message import JSON
from pykvd.http.tasks import async_handler
from pykvd.v2.answers import cluster_header, encode, encode_listing, json_response, wrong_method
from pykvd.v2.changes import ENDINGS
from pykvd.v2.errors import V2Error
from pykvd.v2.forms import KEYS, path_of, read_question
from pykvd.v2.watches import Watcher

if TYPE_CHECKING:
    from pykvd.http import Exchange, Handler
    from pykvd.http.message import Headers
    from pykvd.v2.changes import Event
    from pykvd.v2.forms import Question
    from pykvd.v2.store import V2Store
    from pykvd.v2.users import Users

_METHODS: Final = ("HEAD", "GET", "PUT", "POST", "DELETE")


class Keys:
    """Answers requests for keys."""

    def __init__(self, store: V2Store, users: Users | None, directory: str = "") -> None:
        """Without `users` no permission is checked; with `directory` a request's path is in it."""
        self._store = store
        self._users = users
        self._directory = directory
        self._cluster = cluster_header(store.node)
        self._answer: Handler = async_handler(self._respond)

    def __call__(self, exchange: Exchange) -> None:
        """Answer, or begin a watch."""
        if exchange.head.method not in _METHODS:
            exchange.respond(wrong_method(*_METHODS))
            return
        self._answer(exchange)

    async def _respond(self, exchange: Exchange) -> Response | None:
        try:
            path = self._directory + path_of(exchange.head).removeprefix(KEYS)
            question = read_question(exchange, path)
            request = question.request
            if self._users:
                await self._users.permit(exchange, request.path, recursive=request.recursive)
            if request.action != "get":
                return await self._change(question)
            if question.wait and not question.quorum:
                Watch(exchange, self._store, question, self._headers()).begin()
                return None
            return await self._read(question)
        except V2Error as error:
            headers = (*self._cluster, ("X-Etcd-Index", str(error.index)))
            return json_response(error.describe(), error.status, headers)

    async def _change(self, question: Question) -> Response:
        counts = self._store.state.counts
        try:
            event = await self._store.change(question.request)
        except V2Error:
            counts["failed " + question.request.action] += 1
            raise
        created = event.action == "create" or (event.action == "set" and not event.previous)
        silent = question.silent and event.action not in ENDINGS
        fields = {"action": event.action} if silent else event.describe()
        return json_response(fields, 201 if created else 200, self._headers(event.index))

    async def _read(self, question: Question) -> Response:
        state, request = self._store.state, question.request
        if question.quorum:
            await self._store.settle()
        try:
            node = state.tree.find(request.path)
        except V2Error:
            state.counts["failed get"] += 1
            raise
        state.counts["get"] += 1
        shown = encode_listing(
            node, self._store.now, recursive=request.recursive, in_order=question.in_order
        )
        body = b'{"action":"get","node":%b}\n' % shown
        return Response(200, (("Content-Type", JSON), *self._headers()), body)

    def _headers(self, index: int = 0) -> Headers:
        node = self._store.node
        status = node.raft.status()
        return (
            *self._cluster,
            ("X-Etcd-Index", str(index or self._store.state.tree.index)),
            ("X-Raft-Index", str(status.commit)),
            ("X-Raft-Term", str(status.term)),
        )


class Watch:
    """An answer that waits for one event, or a stream of all events."""

    def __init__(
        self, exchange: Exchange, store: V2Store, question: Question, headers: Headers
    ) -> None:
        self._exchange = exchange
        self._watches = store.state.watches
        self._index = store.state.tree.index
        self._headers = headers
        self._watcher = Watcher(
            question.request.path,
            question.request.recursive,
            question.stream,
            question.wait_index or self._index + 1,
            self._deliver,
        )

    def begin(self) -> None:
        """Send the head at once, and then past events from the history.

        etcd sends a stream one past event and then nothing more. Raises V2Error, before anything is
        sent, if the history does not go back far enough.
        """
        past = self._watches.past(self._watcher, self._index)
        exchange = self._exchange
        exchange.begin(200, (("Content-Type", JSON), *self._headers))
        exchange.on_gone = exchange.on_drain = self._end
        if self._watcher.stream or not past:
            self._watches.add(self._watcher)
        for event in past:
            self._deliver(event)

    def _deliver(self, event: Event) -> None:
        self._exchange.write(encode(event.describe()) + b"\n")
        # Cut off a client that does not read its events, as etcd does.
        if not self._watcher.stream or self._exchange.congested:
            self._end()

    def _end(self) -> None:
        self._watches.remove(self._watcher)
        self._exchange.end()
