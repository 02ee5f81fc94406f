"""Watches as the commands print them: whole messages, and why a watch was cancelled."""

import time
from collections.abc import Iterator
from copy import copy
from dataclasses import dataclass
from typing import Self

from pykvctl.connection.client import Client
from pykvctl.errors import RequestError
from pykvd.client.core.failures import kind_of
from pykvd.client.core.watch_creations import FIRST_WATCH_ID
from pykvd.client.core.watch_multiplexer import ALL
from pykvd.client.core.watching import BaseWatcher, WatchPosition
from pykvd.client.errors import Compacted, EtcdError, FutureRevision, NoLeader, StoreRolledBack
from pykvd.client.transport import CallError
from pykvd.pb import rpc_pb2 as rpc


@dataclass(frozen=True)
class WatchUpdate:
    """One message for a watch; `reason` says why it was cancelled, and is empty otherwise."""

    response: rpc.WatchResponse
    reason: str = ""

    @property
    def is_progress(self) -> bool:
        """Whether this update is a progress notification, which has no events."""
        response = self.response
        return not (response.events or response.canceled or response.created) and bool(
            response.header.revision
        )


class Watch(BaseWatcher[WatchUpdate]):
    """One watch; iterating yields its updates, the last one being its cancellation.

    It needs no server yet. A context manager that ends it; any one thread may iterate.
    """

    def __init__(self, client: Client, request: rpc.WatchCreateRequest) -> None:
        if client.engine.namespace:
            request = copy(request)
            client.engine.namespace.enter_range(request)
        super().__init__(client.engine, WatchPosition(request, fragments=False), None)
        self._client = client
        client.engine.watches.add(self)
        self._end: WatchUpdate | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[WatchUpdate]:
        return self.updates(None)

    def updates(self, silence_s: float | None) -> Iterator[WatchUpdate]:
        """Iterate the updates, but raise RequestError if none arrives within the timeout."""
        while not self.closed:
            deadline = None if silence_s is None else time.monotonic() + silence_s
            try:
                found = self._client.run(self.fill(deadline))
            except TimeoutError:
                raise RequestError("DeadlineExceeded", "the watch is silent") from None
            except RequestError as error:
                if self._client.runner.closed:
                    return
                yield self._end or WatchUpdate(rpc.WatchResponse(canceled=True), str(error))
                return
            yield from found

    def read(self, response: rpc.WatchResponse) -> list[WatchUpdate]:
        """Convert a watch response to updates, dropping events that were already delivered."""
        if response.watch_id >= FIRST_WATCH_ID and not self._watches.is_behind_etcds_proxy:
            # `-w protobuf` prints watch IDs, which count from 0 in etcdctl.
            response.watch_id -= FIRST_WATCH_ID
        if response.canceled:
            reason = Compacted.text if response.compact_revision else response.cancel_reason
            self._end = WatchUpdate(response, reason or FutureRevision.text)
        if namespace := self._client.engine.namespace:
            namespace.leave_events(response.events)
        fresh = self._progress.receive(response)
        unasked = not (response.events or self._progress.wanted or response.watch_id == ALL)
        if response.created or unasked or (response.events and not fresh):
            return []
        if len(fresh) < len(response.events):
            del response.events[:]
            response.events.extend(fresh)
        return [WatchUpdate(response)]

    def end(self, failure: EtcdError | None) -> None:
        """End the watch; if the store went back to an older revision, report a compaction.

        The reported update carries the true reason as its text.
        """
        if isinstance(failure, StoreRolledBack):
            response = rpc.WatchResponse(canceled=True, compact_revision=failure.compact_revision)
            self._end = WatchUpdate(response, failure.message)
        super().end(failure)

    def gives_up(self, failure: CallError, seconds: float) -> bool:
        """Whether to end the watch; as in etcdctl, also if no endpoint has a leader."""
        stranded = kind_of(failure) is NoLeader and self._client.engine.pool.all_failed
        return stranded or super().gives_up(failure, seconds)
