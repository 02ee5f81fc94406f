"""All watches of a client on one stream, as plans.

Nothing reads that stream in the background. Of the callers that wait for a watch one *leads*: it
reads for all, and the others sleep until they have a message or have to lead. While no caller
waits, nothing is read, and the server stops sending. Only a poll has its watch resumed for it, and
only a timed wait has the stream opened for it.

Messages for a watch whose consumer is busy are kept, up to `BACKLOG_BYTES` and one message. Above
that the watch is *parked*: cancelled at the server, and resumed from its position after its
consumer has taken the kept messages. So a slow consumer does not block others, takes a bounded
amount of memory, and gets all events unless the history is compacted before.

When the stream breaks, the leader opens another one at the next endpoint, and each watch continues
with the revision after the last one that came for it.
"""

from __future__ import annotations

import contextlib
import threading
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.failures import kind_of, needs_login
from pykvd.client.core.login import Refusals
from pykvd.client.core.markers import PROGRESS_REQUEST, Markers, may_have_more
from pykvd.client.core.retry import translate
from pykvd.client.core.steps import (
    REQUIRE_LEADER,
    Await,
    Detach,
    Open,
    Pause,
    Receive,
    StillArriving,
)
from pykvd.client.core.watch_creations import Creations
from pykvd.client.core.watch_doubts import Doubts
from pykvd.client.runtime.threads import may_dial_in_background
from pykvd.client.transport import CallError, decode
from pykvd.common import platforms
from pykvd.common.hints import WAIT_FOR_SERVER
from pykvd.common.status import DEADLINE, Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.core.watching import AnyWatcher
    from pykvd.client.transport import AsyncStream, Metadata, Stream

BACKLOG_BYTES: Final = 1 << 20
"""The most bytes of messages that are buffered for one watch while its consumer is busy."""
PAUSE_MIN: Final = 0.05
"""The pause after a broken stream, in seconds; doubled with each consecutive failure."""
PAUSE_MAX: Final = 1.0
OPEN_TIMEOUT: Final = 5.0
"""Seconds of silence after which a server that has not confirmed a watch counts as failed."""
OPEN_JITTER: Final = 3.0
"""The most seconds that are taken off `OPEN_TIMEOUT` after a lone endpoint has been silent."""
CHECK_PAUSE: Final = 1.0
"""Seconds between checks, while the stream is quiet, whether its member was found to hang."""
PROXY_CHECK_S: Final = 5.0
"""Seconds between the reads that check the cluster behind etcd's grpc-proxy, and for each read."""
POLL_S: Final = 0.001
"""Seconds in which a poll reads what has arrived."""
ALL: Final = -1
"""The id in messages that concern all watches of a stream."""

_TRANSIENT: Final = frozenset(
    {Code.UNAVAILABLE, Code.INTERNAL, Code.UNKNOWN, Code.CANCELLED, Code.DEADLINE_EXCEEDED}
)


class Watches:
    """Runs all watches of a client on one gRPC stream. Several threads may use it at a time.

    Invariant: only the leader opens the stream and receives from it; everything else that changes
    here does so under the lock, which no thread holds while it waits.
    """

    def __init__(
        self,
        engine: Engine,
        signal: Callable[[], Signal],
        *,
        marked: rpc.WatchCreateRequest | None = None,
    ) -> None:
        """Set up an empty set of watches; `signal` creates the events on which callers sleep.

        `marked` is the request of the only watch, if its progress reports need `Markers`.
        """
        self.signal = signal
        self._engine = engine
        self.lock = threading.Lock()
        self._watchers: dict[AnyWatcher, None] = {}
        """All watches on the stream, and those to create on the next one."""
        self._by_id: dict[int, AnyWatcher] = {}
        self._creations = Creations()
        self._silence = 0.0
        """Seconds of waiting for a confirmation; see `OPEN_TIMEOUT`."""
        self._longest_silence = OPEN_TIMEOUT
        self._checked_at = engine.clock()
        """When the cluster behind etcd's grpc-proxy was last checked."""
        self._doubts = Doubts(engine, self.lock)
        self._leader: AnyWatcher | Watches | None = None
        """The watch whose consumer leads; this object while a background plan does."""
        self._opening_error: Exception | None = None
        """The error of a background attempt to open the stream; the waiting caller raises it."""
        self._sleepers: dict[AnyWatcher, None] = {}
        self._stream: Stream | AsyncStream | None = None
        self._progress_due = False
        """Whether to ask for progress once all watches are confirmed."""
        self._if_unreported: Callable[[], None] | None = None
        self._marked = marked
        self._markers: Markers | None = None
        self._endpoint = ""
        self._metadata: Metadata = ()
        self._refusals = Refusals(engine.login)
        """The refusals of the auth token since the last confirmed watch."""
        self._shut = False
        self._pause = PAUSE_MIN
        self._rests_until = 0.0
        self._lost_at: float | None = None
        self._failed_at: list[float] = []
        """The times of the last failures since `_lost_at`, as many as there are endpoints."""

    @property
    def idle(self) -> bool:
        """Whether there are neither watches nor a stream."""
        return self._stream is None and not self._watchers

    @property
    def is_behind_etcds_proxy(self) -> bool:
        """Whether the server seems to be etcd's grpc-proxy, which picks its own watch ids."""
        return bool(self._by_id) and not self._creations.server_keeps_ids

    def wait(
        self, watcher: AnyWatcher, ready: Callable[[], bool], deadline: float | None
    ) -> Plan[None]:
        """Wait until a watch is ready or has ended.

        Raises:
            EtcdError: the login failed.
            TimeoutError: the deadline has passed.

        """
        with self.lock:
            if watcher.awaited:
                raise RuntimeError("another caller waits for this watch already")
            watcher.awaited = True
        try:
            while True:
                with self.lock:
                    if self._shut:
                        raise errors.ClientClosed from None
                    self._sleepers.pop(watcher, None)
                    if watcher.over or ready():
                        return
                    self._attach(watcher)
                    leads = self._leader in {None, watcher}
                    if leads:
                        self._leader = watcher
                    else:
                        watcher.signal.clear()
                        self._sleepers[watcher] = None
                if leads:
                    yield from self._lead(watcher, ready, deadline)
                else:
                    yield Await(watcher.signal, deadline)
        finally:
            self._leave(watcher)

    def timed_wait(
        self, watcher: AnyWatcher, ready: Callable[[], bool], deadline: float
    ) -> Plan[None]:
        """As `wait`, for a caller whose every wait may be shorter than a dial and a login.

        A lost stream is opened in the background, where the deadline does not cancel that.
        """

        def is_ready_or_must_open() -> bool:
            return ready() or (self._leader in {None, watcher} and self._is_due_to_open())

        self._opening_error = None  # one from before this wait may no longer be true
        while may_dial_in_background():
            yield from self.wait(watcher, is_ready_or_must_open, deadline)
            if watcher.over or ready():
                return
            if self._opening_error:
                try:
                    raise self._opening_error
                finally:
                    self._opening_error = None
            has_begun = self.signal()
            opening = self._lead_in_background(
                watcher, lambda: not self._is_due_to_open(), self._keep_opening_error, has_begun
            )
            if not (yield Detach(opening, expendable=True)):
                break
            yield Await(has_begun, deadline)
        # No other thread can dial, so the caller has to.
        yield from self.wait(watcher, ready, deadline)

    def _is_due_to_open(self) -> bool:
        return self._stream is None and self._engine.clock() >= self._rests_until

    def _keep_opening_error(self, error: Exception) -> None:
        # The traceback would form a reference cycle with this object.
        self._opening_error = error.with_traceback(None)

    def _lead_in_background(
        self,
        watcher: AnyWatcher,
        is_done: Callable[[], bool],
        on_error: Callable[[Exception], None],
        has_begun: Signal | None = None,
    ) -> Plan[None]:
        """Read the stream in the background until `is_done`, unless it has a reader already.

        `on_error` is called with a failure such as a refused login, while `self.lock` is held.
        """
        with self.lock:
            if has_begun:
                has_begun.set()
            if self._leader or watcher.over:
                return
            self._attach(watcher)
            self._leader = self
        try:
            yield from self._lead(watcher, is_done, None)
        except Exception as error:  # noqa: BLE001 - also a custom transport's own error
            with self.lock:
                on_error(error)
        finally:
            with self.lock:
                self._pass_lead(self)

    def poll(self, watcher: AnyWatcher, ready: Callable[[], bool]) -> Plan[None]:
        """Read what has arrived for a watch without waiting; raises TimeoutError if nothing has.

        A poll has no time to resume a lost watch, so it starts that in the background.
        """

        def end(error: Exception) -> None:
            if not isinstance(error, errors.EtcdError):
                raise error
            self._end(watcher, error)

        deadline = self._engine.clock() + POLL_S
        with contextlib.suppress(TimeoutError):
            yield from self.wait(watcher, lambda: ready() or self._stream is None, deadline)
        if watcher.over or ready():
            return
        if self._leader is None and not watcher.is_confirmed():
            yield Detach(
                self._lead_in_background(watcher, watcher.is_confirmed, end), expendable=True
            )
        if self._stream is None:
            # Pause briefly, or a program that polls in a tight loop would starve the background
            # work that reopens the watch stream.
            yield Pause(POLL_S)
        raise TimeoutError

    def close(self, watcher: AnyWatcher) -> None:
        """Remove a watch, and wake the caller that waits for it."""
        with self.lock:
            self._end(watcher, None)
            self._wake(watcher)

    def add(self, watcher: AnyWatcher) -> None:
        """Start a watch before anything waits for it."""
        with self.lock:
            self._attach(watcher)

    def ask_progress(self, if_unreported: Callable[[], None] | None = None) -> None:
        """Request a progress notification for all watches that were added.

        etcd's grpc-proxy drops such requests. There `if_unreported` is called, under the lock.
        """
        with self.lock:
            self._if_unreported = if_unreported
            self._progress_due = bool(self._watchers)
            self._send_progress_request()

    def reopen(self) -> None:
        """Resume all watches on a new stream; only while no caller waits."""
        with self.lock:
            self._drop()

    def shut(self) -> None:
        """End all waits with ClientClosed, now and later."""
        with self.lock:
            self._shut = True
            for watcher in self._watchers:
                watcher.signal.set()
            if self._stream is not None:
                self._stream.interrupt()

    def _leave(self, watcher: AnyWatcher) -> None:
        """End a caller's wait for events; if it was the stream's reader, another takes over."""
        with self.lock:
            watcher.awaited = False
            self._sleepers.pop(watcher, None)
            self._pass_lead(watcher)

    # The following methods must be called with `self.lock` held.

    def _pass_lead(self, leaving: object) -> None:
        if self._leader is leaving:
            self._leader = None
        if self._leader is None and self._sleepers:
            next(iter(self._sleepers)).signal.set()

    def _wake(self, watcher: AnyWatcher) -> None:
        watcher.signal.set()
        if self._leader is watcher and self._stream is not None:
            self._stream.interrupt()

    def _resolved(self, watcher: AnyWatcher, failure: errors.EtcdError | None) -> None:
        if failure:
            self._end(watcher, failure)
        self._wake(watcher)

    def _attach(self, watcher: AnyWatcher) -> None:
        """Create a watch on the server: a new one, or one paused for its slow consumer."""
        if watcher not in self._watchers:
            self._watchers[watcher] = None
            if self._stream is not None:
                self._creations.add(watcher)
                self._send_create_requests()

    def _send(self, request: bytes) -> None:
        if self._stream is not None:
            self._stream.send(request)

    def _send_create_requests(self) -> None:
        for request in self._creations.take_requests():
            self._send(request)

    def _send_progress_request(self) -> None:
        if not self._progress_due or self._stream is None or self._creations.is_waiting:
            return
        self._progress_due = False
        if self.is_behind_etcds_proxy:
            if self._if_unreported:
                self._if_unreported()
        elif self._markers:
            self._markers.ask_progress()
        else:
            self._send(PROGRESS_REQUEST)

    def _detach(self, watcher: AnyWatcher) -> None:
        """Cancel a watch on the server; the last watch closes the stream."""
        self._watchers.pop(watcher, None)
        if not self._watchers:
            self._drop()
        elif self._by_id.get(watcher.watch_id) is watcher:
            # Cancel the id only if it is still this watch's: after a reconnect another watch may
            # have it.
            self._cancel(watcher.watch_id)

    def _cancel(self, watch_id: int) -> None:
        self._by_id.pop(watch_id, None)
        cancel = rpc.WatchCancelRequest(watch_id=watch_id)
        self._send(rpc.WatchRequest(cancel_request=cancel).SerializeToString())

    def _end(self, watcher: AnyWatcher, failure: errors.EtcdError | None) -> None:
        watcher.end(failure)
        self._detach(watcher)

    def _drop(self) -> None:
        """Close and forget the stream."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None
        self._markers = None
        self._by_id.clear()
        self._creations = Creations()
        self._silence = 0.0
        for watcher in self._watchers:
            watcher.detached()

    # The waiting callers take turns at reading the shared stream. Only the one that reads it now
    # calls the following methods.

    def _lead(
        self, watcher: AnyWatcher, ready: Callable[[], bool], deadline: float | None
    ) -> Plan[None]:
        while not (watcher.over or ready() or self._shut):
            stream = self._stream
            try:
                if stream is not None:
                    yield from self._receive(stream, deadline)
                elif self._engine.clock() < self._rests_until:
                    yield from self._rest(watcher, deadline)
                else:
                    yield from self._connect(deadline)
            except CallError as failure:
                with self.lock:
                    # If the stream is no longer the current one, it was closed on purpose.
                    if self._stream is stream:
                        self._broken(failure)
            if self._doubts.watchers and not self._doubts.is_resolving:
                yield Detach(self._doubts.resolve(self._resolved), expendable=True)

    def _connect(self, deadline: float | None) -> Plan[None]:
        engine = self._engine
        until = self._until(deadline)
        self._endpoint = ""
        self._metadata = ()
        self._opening_error = None
        try:
            self._metadata = yield from engine.metadata(until)
        except errors.Unavailable as error:
            permanent = isinstance(error, errors.PermanentlyUnavailable)
            raise CallError(error.code, error.message, permanent=permanent) from None
        self._endpoint = yield from engine.pick()
        metadata = (*self._metadata, *REQUIRE_LEADER)
        try:
            stream = yield Open(self._endpoint, methods.WATCH.path, until, metadata)
        except CallError:
            # If opening the stream ran into the caller's own deadline, that may just have been too
            # short. So raise TimeoutError, and do not count a failure of the endpoint.
            if until == deadline and engine.clock() >= until:
                raise TimeoutError from None
            raise
        with self.lock:
            self._stream = stream
            for one in self._watchers:
                self._creations.add(one)
            self._send_create_requests()
            # Close the new stream again if all watches were closed while it was being opened.
            if not self._watchers:
                self._drop()

    def _rest(self, watcher: AnyWatcher, deadline: float | None) -> Plan[None]:
        """Sleep until the next attempt to reopen the stream; ends early if the watch is closed."""
        until = self._rests_until
        if deadline is not None:
            until = min(until, deadline)
        with self.lock:
            if watcher.over:
                return
            watcher.signal.clear()
        try:
            yield Await(watcher.signal, until)
        except TimeoutError:
            if until == deadline:
                raise

    def _until(self, deadline: float | None) -> float:
        """The deadline for the server to respond."""
        until = self._engine.clock() + OPEN_TIMEOUT
        return until if deadline is None else min(deadline, until)

    def _receive(self, stream: Stream | AsyncStream, deadline: float | None) -> Plan[None]:
        engine = self._engine
        began = self._engine.clock()
        creating = self._creations.is_waiting
        until = deadline
        if creating or len(engine.pool) > 1 or self.is_behind_etcds_proxy:
            until = began + CHECK_PAUSE if deadline is None else min(deadline, began + CHECK_PAUSE)
        try:
            data = yield Receive(stream, until)
        # Confirmations and the responses to probes queue behind a long message.
        except StillArriving:
            self._silence = 0.0
            if deadline is not None and engine.clock() >= deadline:
                raise TimeoutError(DEADLINE) from None
            return
        except TimeoutError:
            now = engine.clock()
            if creating:
                self._silence += now - began
            if self._silence >= self._longest_silence or engine.pool.should_leave(self._endpoint):
                raise CallError(Code.DEADLINE_EXCEEDED, "no answer to a watch") from None
            yield from engine.probe(now)
            if self.is_behind_etcds_proxy and now >= self._checked_at + PROXY_CHECK_S:
                yield from self._check_cluster(now)
            if deadline is not None and now >= deadline:
                raise
            return
        if data is None:
            raise CallError(Code.UNAVAILABLE, "the server ended the watch's stream")
        try:
            response = decode(rpc.WatchResponse, data)
            with self.lock:
                if self._stream is stream:
                    passed = self._markers.receive(response) if self._markers else response
                    if passed is not None:
                        self._dispatch(passed, len(data))
        except CallError:
            raise
        # A signal handler has raised, and the message may be lost. A new stream delivers it again.
        except BaseException:
            with self.lock:
                self._drop()
            raise
        if creating and not response.created and self.is_behind_etcds_proxy:
            # etcd's grpc-proxy never responds to a watch's create request if the member has refused
            # it, and holds back all later create requests. So count this time towards the timeout
            # for the response, even though events of other watches arrive.
            self._silence += engine.clock() - began
            if self._silence >= OPEN_TIMEOUT:
                raise CallError(Code.DEADLINE_EXCEEDED, "no answer to a watch")
        else:
            self._silence = 0.0

    def _check_cluster(self, now: float) -> Plan[None]:
        """Test with a linearizable read whether a silent grpc-proxy still reaches the cluster.

        Raises CallError if the previous such read has not succeeded yet.

        etcd's grpc-proxy keeps a stream open and silent while its members are gone, and after they
        were restored to an earlier revision. Only a read shows either.
        """
        self._checked_at = now
        if self._doubts.is_resolving:
            raise CallError(Code.UNAVAILABLE, "etcd's grpc-proxy gets no response from the cluster")
        with self.lock:
            self._doubts.watchers.update(dict.fromkeys(self._by_id.values()))
        yield Detach(self._doubts.resolve(self._resolved), expendable=True)

    def _dispatch(self, response: rpc.WatchResponse, size: int) -> None:
        """Deliver a message to its watch; the id -1 addresses all watches."""
        if response.watch_id == ALL and not response.created:
            for each in list(self._by_id.values()):
                self._deliver(each, response, size)
            return
        found = self._by_id.get(response.watch_id)
        if response.created:
            found = self._confirmed(response)
        # A message without a known watch is a late one for a cancelled watch.
        if found is not None:
            self._deliver(found, response, size)
        if response.created:
            self._send_create_requests()
            self._send_progress_request()

    def _deliver(self, found: AnyWatcher, response: rpc.WatchResponse, size: int) -> None:
        try:
            found.receive(response, size)
        except errors.EtcdError as ended:
            if needs_login(ended) and self._engine.has_login:
                raise CallError(Code.UNAUTHENTICATED, ended.message) from None
            self._end(found, ended)
            return
        if found in self._sleepers:
            found.signal.set()
        if found.continuity.in_doubt:
            self._doubts.watchers[found] = None
        if found.backlog > BACKLOG_BYTES and not found.awaited:
            self._detach(found)
            found.detached()
        elif not self._creations.server_keeps_ids and may_have_more(response):
            # After one batch of past events, etcd's grpc-proxy treats the watch as caught up. If
            # another client watches the same keys, it merges the two and drops the further batches.
            # So create the watch anew to get them.
            self._cancel(found.watch_id)
            found.detached()
            self._creations.add(found)
            self._send_create_requests()

    def _confirmed(self, response: rpc.WatchResponse) -> AnyWatcher | None:
        watcher = self._creations.match(response)
        self._engine.pool.responded(self._endpoint)
        self._pause = PAUSE_MIN
        self._longest_silence = OPEN_TIMEOUT
        self._lost_at = None
        if not response.canceled:
            self._refusals = Refusals(self._engine.login)
        if watcher.over:
            if not response.canceled:
                self._cancel(response.watch_id)
            return None
        if not response.canceled:
            self._by_id[response.watch_id] = watcher
            watcher.watch_id = response.watch_id
            if self._marked is not None and self._stream is not None:
                self._markers = Markers(self._marked, watcher.watch_id, self._stream.send)
        return watcher

    def _broken(self, failure: CallError) -> None:
        """Handle a failed watch stream: prepare to reconnect, or end watches that cannot resume."""
        self._drop()
        engine = self._engine
        now = engine.clock()
        if self._refusals.should_retry(failure, self._metadata):
            return
        self._refusals.forget_logins()
        if failure.permanent:
            for watcher in list(self._watchers):
                ending = errors.PermanentlyUnavailable(failure.message, code=failure.code)
                self._end(watcher, ending)
            return
        # AuthOldRevision does not end the watches: users or roles may change right after each of
        # any number of logins, so log in and try again.
        is_overtaken = engine.has_login and kind_of(failure) is errors.AuthOldRevision
        if failure.code not in _TRANSIENT and not is_overtaken:
            for watcher in list(self._watchers):
                self._end(watcher, translate(failure, repeatable=True))
            return
        engine.pool.failed(self._endpoint, now, absent=failure.absent, cause=failure)
        if failure.code == Code.DEADLINE_EXCEEDED and len(engine.pool) == 1:
            # Shorten the timeout at random. A load balancer may give calls to the members in turn;
            # attempts at a fixed interval would fall into step with lease renewals, and always
            # reach the same hung member.
            share = int.from_bytes(platforms.urandom(1)) / 0x100
            self._longest_silence = OPEN_TIMEOUT - share * OPEN_JITTER
        if self._lost_at is None:
            self._lost_at = now
            self._failed_at = []
        # Measure the outage only up to the start of the latest round of attempts, in which every
        # endpoint has failed. One of them may have come back since.
        self._failed_at = [*self._failed_at, now][-len(engine.pool) :]
        outage = self._failed_at[0] - self._lost_at
        for watcher in list(self._watchers):
            if engine.pool.absent or watcher.gives_up(failure, outage):
                error = errors.Unavailable(failure.message, code=failure.code)
                if engine.pool.absent:
                    error.add_note(WAIT_FOR_SERVER)
                self._end(watcher, error)
        self._rests_until = now + self._pause
        self._pause = min(2 * self._pause, PAUSE_MAX)
