"""One watch: its position, and the events that its consumer has not taken yet.

After a lost stream (see `watch_multiplexer`) it continues with the revision after the last
received one, so that each event comes exactly once. Large batches may come in fragments, cut inside
of a revision; only whole revisions are handed out. If the history from which a watch would continue
is compacted, `Compacted` is raised. To spare a quiet watch that, every watch asks for progress
notifications, and continues after the last one.
"""

from __future__ import annotations

import contextlib
import re
from collections import deque
from copy import copy
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.core.continuity import Continuity
from pykvd.client.core.denials import denial
from pykvd.client.inputs import arguments
from pykvd.client.runtime.forking import OwningProcess
from pykvd.client.values import Event
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import CallError
    from pykvd.common.clocks import Duration
    from pykvd.pb import kv_pb2

T = TypeVar("T")

DOUBT_WAIT_S: Final = 1.0
"""Seconds that the start of a watch waits for a quorum to resolve its doubt."""

_STATUS_TEXT: Final = re.compile(r"rpc error: code = \w+ desc = (.*)", re.DOTALL)


class WatchPosition:
    """Tracks the revision at which a watch would resume, from the server's messages. No I/O.

    Invariant: all events below `next_revision` that the watch is to see were handed out, none at or
    above it was; 0 until the server has confirmed a watch that starts now.
    """

    def __init__(self, request: rpc.WatchCreateRequest, *, fragments: bool = True) -> None:
        """Start tracking a watch; `fragments` lets the server cut large batches into messages."""
        self.request = request
        self.fragments = fragments
        self._held: list[kv_pb2.Event] = []
        """The events of the revision that a fragment may have cut."""
        self.next_revision = request.start_revision
        self._after_progress = 0
        """The revision after the last progress notification."""
        self.wanted = request.progress_notify
        """Whether the consumer wants progress notifications, which then move `next_revision`."""
        self.confirmed = False
        """Whether the present stream has confirmed the watch."""

    def detached(self) -> None:
        """Record that the watch has no stream now."""
        self.confirmed = False
        self._held = []

    @property
    def start_revision(self) -> int:
        """The revision at which the watch starts or resumes; the server refuses a negative one."""
        if self._after_progress:
            return max(self.next_revision, self._after_progress)
        return self.next_revision

    def skip(self, revision: int) -> None:
        """Hand out no more events up to this revision."""
        self.next_revision = max(self.next_revision, revision + 1)
        self._held = [event for event in self._held if event.kv.mod_revision > revision]

    def create(self) -> rpc.WatchCreateRequest:
        """Build the request that starts the watch, or resumes it on another stream."""
        create = rpc.WatchCreateRequest()
        create.CopyFrom(self.request)
        create.start_revision = self.start_revision
        create.progress_notify = True
        create.fragment = self.fragments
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
        # A slice, because iterating a repeated field ends with a costly IndexError.
        events = [event for event in response.events[:] if event.kv.mod_revision >= first]
        if self._held or response.fragment:
            return self._whole(events, last=not response.fragment)
        if events:
            self.next_revision = events[-1].kv.mod_revision + 1
        elif not response.events and response.watch_id != -1:
            # A progress notification. One for the whole stream (-1) must not advance the watch:
            # servers before 3.4.25 send it even while the watch is still catching up.
            self._after_progress = max(self._after_progress, response.header.revision + 1)
            if self.wanted:
                self.next_revision = max(first, self._after_progress)
        return events

    def _whole(self, fragment: list[kv_pb2.Event], *, last: bool) -> list[kv_pb2.Event]:
        """Return the events of whole revisions; hold back one that a later fragment may extend."""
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

    One caller at a time uses `start` and `fill`; `close` may come from any thread.
    """

    def __init__(self, engine: Engine, progress: WatchPosition, patience: Duration | None) -> None:
        self._watches = engine.watches
        self._owner = OwningProcess()
        self._user = engine.user
        self._progress = progress
        self._events: list[T] = []
        self._next_revision = progress.next_revision
        """The `next_revision` of `_progress`, copied once the events before it are in `_events`."""
        self.key = progress.request.key
        self.continuity = Continuity(engine.seen)
        self._failure: errors.EtcdError | None = None
        self.patience = None if patience is None else arguments.seconds("patience", patience)
        """Seconds that the watch may go without reaching a server; None for no limit."""
        self.signal = self._watches.signal()
        """Set when something has changed while the watch's consumer sleeps."""
        self.watch_id = -1
        """The watch's id on the current stream."""
        self.backlog = 0
        """The bytes of the messages whose events were not taken yet."""
        self.awaited = False
        """Whether the consumer is waiting for this watch."""
        self.closed = False
        """Whether the consumer has closed the watch."""

    # The following methods are for the watch's consumer.

    def start(self, deadline: float) -> Plan[None]:
        """Wait until the server has confirmed the watch or ended it; `fill` raises the reason.

        Raises:
            DeadlineExceeded: it did not by then; the watch may be started again.

        """
        try:
            yield from self._watches.wait(self, self.is_confirmed, deadline)
        except TimeoutError as timeout:
            raise errors.DeadlineExceeded(str(timeout) or "no answer to a watch") from None

    def fill(self, deadline: float | None = None) -> Plan[list[T]]:
        """Wait for events and return at least one; once closed, always none.

        Raises:
            EtcdError: the watch has failed; each later call raises it too.
            Unavailable: no server was reached for `patience` seconds.
            TimeoutError: no events by the deadline.

        """
        self._owner.check("watch")
        yield from self._watches.wait(self, self._has_events, deadline)
        with self._watches.lock:
            if not self._may_take():
                return []
            events, self._events, self.backlog = self._events, [], 0
            return events

    def close(self) -> None:
        """Cancel the watch, so that `fill` returns no more events.

        In a forked child this does nothing: the parent's watch stays open.
        """
        if not self._owner.inherited:
            self._watches.close(self)

    def is_confirmed(self) -> bool:
        """Whether the present stream has confirmed the watch."""
        return self._progress.confirmed

    def _has_events(self) -> bool:
        return bool(self._events)

    def _may_take(self) -> bool:
        if self._failure and not (self._events or self.closed):
            raise copy(self._failure)
        return not self.closed

    # The following methods are for `Watches`, which calls them under its lock.

    @property
    def over(self) -> bool:
        """Whether the watch needs no more messages from the server."""
        return self.closed or self._failure is not None

    @property
    def position(self) -> int:
        """The revision after which the watch would resume."""
        return self._progress.start_revision - 1

    def create(self) -> rpc.WatchCreateRequest:
        """Build the request that starts or resumes the watch, and note it for rollback checks."""
        self.continuity.requested(self.position)
        return self._progress.create()

    def receive(self, response: rpc.WatchResponse, size: int) -> None:
        """Keep the events of a message of `size` bytes; raises EtcdError if it ends the watch."""
        revision = response.header.revision
        # etcd's grpc-proxy confirms a watch with the requested start revision, which the store may
        # not have reached. So such a header does not count as the store's revision.
        is_echo = response.created and revision == self._progress.start_revision
        events = self.read(response)
        if events:
            self._events += events
            self.backlog += size
        self._next_revision = self._progress.next_revision
        if not is_echo:
            self.continuity.epoch.note(revision)
        if not events and response.created:
            self.continuity.confirmed(revision)

    def read(self, response: rpc.WatchResponse) -> list[T]:
        """Convert a message to items for the consumer; raises like `WatchPosition.receive`."""
        raise NotImplementedError

    def gives_up(self, failure: CallError, seconds: float) -> bool:  # noqa: ARG002 - for others
        """Whether to end the watch instead of reconnecting, after an outage of `seconds`."""
        return self.patience is not None and seconds >= self.patience

    def detached(self) -> None:
        """Record that the watch has lost its stream, and so its id."""
        self.watch_id = -1
        self._progress.detached()
        # Resume the watch after the last event that was really buffered: an interrupt such as
        # Ctrl-C in `receive` may have advanced the resume revision past events that were then lost.
        self._progress.next_revision = self._next_revision

    def end(self, failure: errors.EtcdError | None) -> None:
        """End the watch; without a failure, its consumer gets no more events."""
        if failure is None:
            self.closed = True
        elif not self.over:
            # Keep a copy without the traceback, which refers to the consumer.
            self._failure = copy(failure)
            if isinstance(failure, errors.PermissionDenied):
                self._failure.__notes__ = [denial("Watch", self._progress.request, self._user())]
        self.signal.set()


AnyWatcher = BaseWatcher[Any]


class Watcher(BaseWatcher[Event]):
    """A watch whose consumer gets its events."""

    def __init__(
        self, engine: Engine, request: rpc.WatchCreateRequest, patience: Duration | None
    ) -> None:
        self.keys = repr(request.key)
        if request.range_end:
            self.keys += f" up to {request.range_end!r}"
        self._namespace = engine.namespace
        if self._namespace:
            self._namespace.enter_range(request)
        super().__init__(engine, WatchPosition(request), patience)

    def read(self, response: rpc.WatchResponse) -> list[Event]:
        """Return the new events of a message, without the namespace's prefix."""
        if self._namespace:
            self._namespace.leave_events(response.events)
        return [*map(Event.of, self._progress.receive(response))]


class ProgramWatcher(Watcher):
    """A program's own watch, whose events are handed out one by one from `pending`."""

    def __init__(
        self, engine: Engine, request: rpc.WatchCreateRequest, patience: Duration | None
    ) -> None:
        super().__init__(engine, request, patience)
        self._engine = engine
        self._seen_before = 0
        self.pending: deque[Event] = deque()

    @property
    def revision(self) -> int:
        """The revision up to which all of the watch's events have been handed out."""
        # Take no lock, because a signal handler may read this property. Reading the buffers in the
        # order in which events move through them ensures that no event is overlooked.
        following = self._next_revision or self._seen_before + 1
        for event in self._events[:1]:
            following = event.revision
        try:
            return self.pending[0].revision - 1
        except IndexError:
            return following - 1

    def start(self, deadline: float) -> Plan[None]:
        """Wait until the server has confirmed the watch.

        A watch from now on begins after all revisions that the client has seen, even if its member
        lags. Without a quorum it begins at its member's revision, where it misses nothing.
        """
        self._seen_before = self._engine.seen.epoch.revision
        yield from super().start(deadline)
        if self._progress.request.start_revision:
            return
        continuity = self.continuity
        if continuity.in_doubt:
            until = min(deadline, self._engine.clock() + DOUBT_WAIT_S)
            with contextlib.suppress(TimeoutError):
                yield from self._watches.wait(self, lambda: not continuity.in_doubt, until)
        with self._watches.lock:
            if self._next_revision and not continuity.in_doubt:
                seen = min(self._seen_before, continuity.expected)
                self._progress.skip(seen)
                self._next_revision = self._progress.next_revision
                self._events = [event for event in self._events if event.revision > seen]

    def load(self, deadline: float | None, *, polls: bool = False) -> Plan[None]:
        """Wait for events and queue them in `pending`; with `polls`, take only what has arrived."""
        self._owner.check("watch")
        if polls:
            yield from self._watches.poll(self, self._has_events)
        elif deadline is not None:
            yield from self._watches.timed_wait(self, self._has_events, deadline)
        else:
            yield from self._watches.wait(self, self._has_events, deadline)
        with self._watches.lock:
            if self._may_take():
                self.pending += self._events
                self._events = []
                self.backlog = 0
