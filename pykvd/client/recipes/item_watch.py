"""Lets a worker sleep until its queue may have a free item."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from pykvd.client import errors
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs.requests import watch_request
from pykvd.common.etcd.queue_keys import FREE_ITEMS

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue
    from pykvd.pb import rpc_pb2 as rpc


class ItemWatch:
    """The watch of one search for an item, which stays open between the search's polls.

    A sleep is cut into steps of at most `longest_step` seconds, between which a worker can stop.
    """

    def __init__(self, engine: Engine, prefix: bytes, longest_step: float) -> None:
        self._engine = engine
        self._prefix = prefix
        self._longest_step = longest_step
        self._watcher: Watcher | None = None
        self._has_wake_ups = False

    def news(self, revision: int, until: float, *, wake_ups: bool) -> Plan[list[KeyValue]]:
        """Wait for keys that are put after `revision`; none if the history is compacted.

        With `wake_ups` the member instead tells one of its idle workers of each item that becomes
        free. It sends an empty key if the worker has to poll. Raises TimeoutError at `until`.
        """
        if self._watcher is None or wake_ups != self._has_wake_ups:
            self._open(revision + 1, wake_ups=wake_ups)
        assert self._watcher is not None
        clock = self._engine.clock
        while True:
            try:
                events = yield from self._watcher.fill(min(until, clock() + self._longest_step))
            except errors.Compacted:
                self.close()
                return []
            except errors.EtcdError:
                self.close()
                raise
            except TimeoutError:
                if clock() >= until:
                    raise
            else:
                if news := [event.kv for event in events if event.revision > revision]:
                    return news

    def close(self) -> None:
        """Cancel the watch; `news` would open another."""
        if self._watcher:
            self._watcher.close()
            self._watcher = None

    def _open(self, start: int, *, wake_ups: bool) -> None:
        self.close()
        request = watch_request(self._prefix, prefix=True, start_revision=start, skip="delete")
        if wake_ups:
            request.filters.append(cast("rpc.WatchCreateRequest.FilterType", FREE_ITEMS))
        self._watcher = Watcher(self._engine, request, None)
        self._has_wake_ups = wake_ups
