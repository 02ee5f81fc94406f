"""Matches the confirmations on a watch stream to the watches that were requested. Pure.

Each request names an id. pykvd, its proxy and etcd echo that id in the confirmation, so many
requests can be under way at once. A refusal has no id, but those servers respond in order.

etcd's grpc-proxy ignores the id and numbers the watches from 0. It also confirms out of order: a
watch that another client already has is confirmed at once, before earlier requests. There only a
request that is under way alone can be matched.

So a stream has one request under way until a confirmation has echoed its id. Each new stream
finds that out again, because a load balancer can lead it to another kind of server.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, Final

from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.client.core.watching import AnyWatcher

FIRST_WATCH_ID: Final = 1
"""Counting from 1, a request never names the id that etcd's proxy gives it by counting from 0."""


class Creations:
    """The watches of one stream that the server has neither confirmed nor refused yet."""

    def __init__(self) -> None:
        self._next_id = FIRST_WATCH_ID
        self._unsent: deque[AnyWatcher] = deque()
        self._under_way: OrderedDict[int, AnyWatcher] = OrderedDict()
        """The watches that await confirmation, by the id in their request, oldest first."""
        self.server_keeps_ids = False
        """Whether a confirmation has echoed the id of its request."""

    @property
    def is_waiting(self) -> bool:
        """Whether a request to create a watch was sent and has no response yet."""
        return bool(self._under_way)

    def add(self, watcher: AnyWatcher) -> None:
        """Queue a watch, so that `take_requests` yields the request that creates it."""
        self._unsent.append(watcher)

    def match(self, response: rpc.WatchResponse) -> AnyWatcher:
        """The watch that a response with `created` confirms or refuses.

        Raises:
            CallError: no such watch was requested.

        """
        if self.server_keeps_ids and not response.canceled:
            watcher = self._under_way.pop(response.watch_id, None)
        elif self._under_way:
            requested_id, watcher = self._under_way.popitem(last=False)
            if not response.canceled:
                self.server_keeps_ids = response.watch_id == requested_id
        else:
            watcher = None
        if watcher is None:
            raise CallError(Code.INTERNAL, "the server confirms a watch that was not asked for")
        return watcher

    def take_requests(self) -> Iterator[bytes]:
        """Yield the queued create requests; one at a time if the server picks its own watch ids."""
        while self._unsent and (self.server_keeps_ids or not self._under_way):
            watcher = self._unsent.popleft()
            if watcher.over:
                continue
            create = watcher.create()
            create.watch_id = self._next_id
            self._next_id += 1
            self._under_way[create.watch_id] = watcher
            yield rpc.WatchRequest(create_request=create).SerializeToString()
