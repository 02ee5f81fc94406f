"""One watch: its position, and the events that its consumer has not taken yet.

After a lost stream (see `watch_multiplexer`) it continues with the revision after the last
received one, so that each event comes exactly once. Large batches may come in fragments, cut inside
of a revision; only whole revisions are handed out. If the history from which a watch would continue
is compacted, `Compacted` is raised. To spare a quiet watch that, every watch asks for progress
notifications, and continues after the last one.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.runtime.forking import Owner
from pykvd.client.values import Event
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import CallError
    from pykvd.common.clocks import Duration
    from pykvd.pb import kv_pb2

T = TypeVar("T")

_STATUS_TEXT: Final = re.compile(r"rpc error: code = \w+ desc = (.*)", re.DOTALL)


class Progress:
    """The position of a watch, which messages of the server advance. Pure.

    Invariant: all events below `next_revision` that the watch is to see were handed out, none at or
    above it was; 0 until the server has confirmed a watch that starts now.
    """

    def __init__(self, request: rpc.WatchCreateRequest, *, fragments: bool = True) -> None:
        """`fragments` lets the server cut large batches into several messages."""
        self._request = request
        self._fragments = fragments
        self._held: list[kv_pb2.Event] = []
        """The events of the revision that a fragment may have cut."""
        self.next_revision = request.start_revision
        self._after_progress = 0
        """The revision after the last progress notification."""
        self.wanted = request.progress_notify
        """Whether the consumer wants progress notifications, which then move `next_revision`."""
        self.confirmed = False
        """Whether the present stream has confirmed it."""

    def detached(self) -> None:
        """Record that the watch has no stream now."""
        self.confirmed = False
        self._held = []

    def create(self) -> rpc.WatchCreateRequest:
        """The request that starts or resumes it on another stream."""
        create = rpc.WatchCreateRequest()
        create.CopyFrom(self._request)
        create.start_revision = self.next_revision  # if negative, for the server to refuse
        if self._after_progress:
            create.start_revision = max(self.next_revision, self._after_progress)
        create.progress_notify = True
        create.fragment = self._fragments
        return create

    def receive(self, response: rpc.WatchResponse) -> list[kv_pb2.Event]:
        """The new events of a message.

        Raises:
            EtcdError: the server has ended the watch: Compacted, or the reason it gives.

        """
        if response.canceled:
            raise _cancellation(response)
        if response.created:
            self.confirmed = True
            if not self.next_revision:
                self.next_revision = response.header.revision + 1
            return []
        first = self.next_revision
        events = [event for event in response.events if event.kv.mod_revision >= first]
        if self._held or response.fragment:
            return self._whole(events, last=not response.fragment)
        if response.events:
            self.next_revision = max(first, response.events[-1].kv.mod_revision + 1)
        elif response.watch_id != -1:
            # A progress notification. One for the whole stream (-1) must not advance the watch:
            # servers before 3.4.25 send it even while the watch is still catching up.
            self._after_progress = max(self._after_progress, response.header.revision + 1)
            if self.wanted:
                self.next_revision = max(first, self._after_progress)
        return events

    def _whole(self, fragment: list[kv_pb2.Event], *, last: bool) -> list[kv_pb2.Event]:
        """The events of the revisions that are complete with this fragment."""
        events, self._held = self._held + fragment, []
        if events and not last:
            newest = events[-1].kv.mod_revision
            self._held = [event for event in events if event.kv.mod_revision == newest]
            events = events[: -len(self._held)]
        if events:
            self.next_revision = events[-1].kv.mod_revision + 1
        return events


def _cancellation(response: rpc.WatchResponse) -> errors.EtcdError:
    if response.compact_revision:
        gone = errors.Compacted()
        gone.compact_revision = response.compact_revision
        return gone
    found = _STATUS_TEXT.fullmatch(response.cancel_reason)
    reason = found[1] if found else response.cancel_reason
    kind = errors.BY_TEXT.get(reason, errors.WatchCanceled)
    return kind(reason or errors.WatchCanceled.text)


class BaseWatcher(Generic[T]):
    """One watch; `read` converts its messages to the items that its consumer gets.

    One caller at a time uses `start` and `fill`; `close` may come from anywhere.
    """

    def __init__(self, engine: Engine, progress: Progress, patience: Duration | None) -> None:
        self._watches = engine.watches
        self._owner = Owner()
        self._progress = progress
        self._events: list[T] = []
        self._revision = 0
        self._failure: errors.EtcdError | None = None
        self.patience = None if patience is None else arguments.seconds("patience", patience)
        """Seconds that it may go without reaching a server; None for no limit."""
        self.signal = self._watches.signal()
        """Set when something has changed while its consumer sleeps."""
        self.watch_id = -1
        """Its id on the current stream."""
        self.backlog = 0
        """The bytes of the messages whose events were not taken yet."""
        self.awaited = False
        """Whether its consumer waits."""
        self.closed = False
        """Whether there will be no more events, as its consumer knows."""

    # For its consumer.

    @property
    def revision(self) -> int:
        """All of the watch's changes up to this revision have been handed out."""
        with self._watches.lock:
            return self._revision if self._events else self._progress.next_revision - 1

    def start(self, deadline: float) -> Plan[None]:
        """Wait until the server has confirmed the watch or ended it; `fill` raises the reason.

        Raises:
            DeadlineExceeded: it did not by then; the watch may be started again.

        """
        try:
            yield from self._watches.wait(self, self._is_confirmed, deadline)
        except TimeoutError as timeout:
            raise errors.DeadlineExceeded(str(timeout) or "no answer to a watch") from None

    def fill(self, deadline: float | None = None) -> Plan[list[T]]:
        """Wait for events and return at least one; once closed, always none.

        Raises:
            EtcdError: the watch is over.
            Unavailable: no server was reached for `patience` seconds.
            TimeoutError: no events by the deadline.

        """
        self._owner.check("watch")
        yield from self._watches.wait(self, self._has_events, deadline)
        with self._watches.lock:
            return self._take()

    def close(self) -> None:
        """Cancel the watch; `fill` returns no more events. A parent's watch stays open."""
        if not self._owner.inherited:
            self._watches.close(self)

    def _is_confirmed(self) -> bool:
        return self._progress.confirmed

    def _has_events(self) -> bool:
        return bool(self._events)

    def _take(self) -> list[T]:
        if not self._events and self._failure is not None and not self.closed:
            self.closed = True
            try:
                raise self._failure
            finally:
                self._failure = None  # its traceback refers to this watcher
        events, self._events = self._events, []
        self._revision, self.backlog = self._progress.next_revision - 1, 0
        return events

    # For `Watches`, under its lock.

    @property
    def over(self) -> bool:
        """Whether the watch needs no more messages from the server."""
        return self.closed or self._failure is not None

    def create(self) -> rpc.WatchCreateRequest:
        """See `Progress.create`."""
        return self._progress.create()

    def receive(self, response: rpc.WatchResponse, size: int) -> None:
        """Keep the events of a message of `size` bytes; raises EtcdError if it ends the watch."""
        events = self.read(response)
        if events:
            self._events += events
            self.backlog += size
        if events or response.created:
            self.signal.set()

    def read(self, response: rpc.WatchResponse) -> list[T]:
        """Convert a message to items for the consumer; raises like `Progress.receive`."""
        raise NotImplementedError

    def gives_up(self, failure: CallError, seconds: float) -> bool:  # noqa: ARG002 - for others
        """Whether to end the watch instead of reconnecting, after an outage of `seconds`."""
        return self.patience is not None and seconds >= self.patience

    def detached(self) -> None:
        """See `Progress.detached`."""
        self.watch_id = -1
        self._progress.detached()

    def end(self, failure: errors.EtcdError | None) -> None:
        """End the watch; without a failure, also drop what its consumer has not taken."""
        if failure is None:
            self.closed = True
            self._events = []
        elif not self.over:
            self._failure = failure
        self.signal.set()


AnyWatcher = BaseWatcher[Any]


class Watcher(BaseWatcher[Event]):
    """A watch whose consumer gets its events."""

    def __init__(
        self, engine: Engine, request: rpc.WatchCreateRequest, patience: Duration | None
    ) -> None:
        self.keys = repr(request.key) + (f" up to {request.range_end!r}" * bool(request.range_end))
        self._namespace = engine.namespace
        if self._namespace:
            self._namespace.enter_range(request)
        super().__init__(engine, Progress(request), patience)

    def read(self, response: rpc.WatchResponse) -> list[Event]:
        """The events that are new."""
        if self._namespace:
            self._namespace.leave_events(response.events)
        return [Event.of(event) for event in self._progress.receive(response)]
