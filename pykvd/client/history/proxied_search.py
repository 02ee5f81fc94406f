"""Searches the history behind etcd's grpc-proxy, where the usual watch would hang or skip changes.

That proxy drops progress requests, so nothing says that a quiet watch has caught up. But each
revision changes some key, so a watch of all keys shows by its events how far it has come.

The proxy also takes a watch for current after its first batch of the past. It then merges the watch
with another client's watch of the same keys, and the further batches are lost. So each batch is
read with a new watch.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.namespace import Namespace
from pykvd.client.core.view import outside_namespace
from pykvd.client.core.watch_multiplexer import Watches
from pykvd.client.core.watching import Watcher
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import Event, KeyValue
    from pykvd.common.clocks import Duration

FAR_FUTURE: Final = 1 << 62
"""A revision that no store reaches."""
QUIET_S: Final = 0.3
"""Seconds without an event of the wanted keys, after which all keys are watched instead."""
LAST_WAIT_S: Final = 3.0
"""Seconds to wait for an event of the wanted keys if the user may not watch all keys."""
_NO_END: Final = (
    "cannot search the history behind etcd's grpc-proxy: it drops requests for progress, and {}; "
    "connect to a member"
)


class _OwnWatcher(Watcher):
    """A watch on a stream apart from that of the client's other watches."""

    def __init__(self, engine: Engine, request: rpc.WatchCreateRequest, stream: Watches) -> None:
        super().__init__(engine, request, None)
        self._watches = stream
        self.confirmed_revision = 0

    def read(self, response: rpc.WatchResponse) -> list[Event]:
        if response.created:
            self.confirmed_revision = response.header.revision
        return super().read(response)


def is_behind_etcds_proxy(
    engine: Engine, keys: rpc.RangeRequest, timeout: Duration | None
) -> Plan[bool]:
    """Whether etcd's grpc-proxy is on the way to the members, also behind another proxy.

    That proxy confirms the second of two equal watches itself, with the revision that was asked
    for. A member confirms with the revision of its store.
    """
    stream = Watches(engine, engine.watches.signal)

    def watch() -> _OwnWatcher:
        request = rpc.WatchCreateRequest(key=keys.key, start_revision=FAR_FUTURE)
        return _OwnWatcher(engine, request, stream)

    with closing(watch()) as first, closing(watch()) as second:
        yield from first.start(engine.deadline(timeout))
        yield from second.start(engine.deadline(timeout))
        return second.confirmed_revision == FAR_FUTURE


class ProxiedSearch:
    """Reads past changes through etcd's grpc-proxy, with a new watch for each batch.

    `request` selects the changes; `timeout` is for each request.
    """

    def __init__(
        self, engine: Engine, request: rpc.WatchCreateRequest, timeout: Duration | None
    ) -> None:
        self._engine = outside_namespace(engine)
        self._namespace = Namespace(prefix_of(engine))
        self._wanted = rpc.WatchCreateRequest()
        self._wanted.CopyFrom(request)
        self._namespace.enter_range(self._wanted)
        self._timeout = timeout
        self._watches_all_keys = False
        self.reached = request.start_revision - 1
        """The revision up to which all changes were returned."""

    def next_batch(self) -> Plan[list[Event]]:
        """Return the next batch of past events (maybe empty), and set `reached` to its end.

        Raises:
            Unimplemented: nothing shows whether there are further events.

        """
        events = []
        if not self._watches_all_keys:
            events = yield from self._first_batch(self._wanted, QUIET_S)
        if not events:
            events = yield from self._batch_of_all_keys()
        self.reached = events[-1].revision
        return [self._in_namespace(event) for event in events if self._is_wanted(event.key)]

    def _batch_of_all_keys(self) -> Plan[list[Event]]:
        all_keys = rpc.WatchCreateRequest(key=FROM_KEY, range_end=FROM_KEY)
        all_keys.prev_kv = self._wanted.prev_kv
        try:
            events = yield from self._first_batch(all_keys, self._timeout)
        # WatchCanceled counts as a denial too: etcd's grpc-proxy 3.4 cancels a forbidden watch
        # without giving a reason.
        except (errors.PermissionDenied, errors.WatchCanceled):
            obstacle = "this user may not watch all keys instead"
            events = yield from self._first_batch(self._wanted, LAST_WAIT_S)
        else:
            obstacle = "a watch of all keys misses the newest revision, as with its --namespace"
            self._watches_all_keys = True
        if not events:
            raise errors.Unimplemented(_NO_END.format(obstacle))
        return events

    def _first_batch(
        self, keys: rpc.WatchCreateRequest, wait: Duration | None
    ) -> Plan[list[Event]]:
        """Open a watch after revision `reached`, and return its first batch of events.

        Returns no events if the watch is silent for `wait`.
        """
        engine = self._engine
        request = rpc.WatchCreateRequest()
        request.CopyFrom(keys)
        request.start_revision = self.reached + 1
        stream = Watches(engine, engine.watches.signal)
        with closing(_OwnWatcher(engine, request, stream)) as watcher:
            yield from watcher.start(engine.deadline(self._timeout))
            try:
                return (yield from watcher.fill(engine.deadline(wait)))
            except errors.EtcdError:
                raise
            except TimeoutError:
                return []

    def _is_wanted(self, key: bytes) -> bool:
        start = self._wanted.key
        end = self._wanted.range_end
        if not end:
            return key == start
        return start <= key and (end == FROM_KEY or key < end)

    def _in_namespace(self, event: Event) -> Event:
        def without_prefix(pair: KeyValue) -> KeyValue:
            return pair._replace(key=pair.key.removeprefix(self._namespace.prefix))

        previous = event.previous and without_prefix(event.previous)
        return event._replace(kv=without_prefix(event.kv), previous=previous)
