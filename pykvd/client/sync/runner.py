"""Runs plans with blocking calls. A *plan* is a generator that yields I/O steps (`core.steps`)."""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, TypeVar, cast

from pykvd.client.core.steps import (
    Await,
    Detach,
    Finish,
    Open,
    Pause,
    Plan,
    Receive,
    Send,
    Step,
)
from pykvd.client.errors import ClientClosed, EtcdError
from pykvd.client.runtime.endings import is_reentrant
from pykvd.client.runtime.finalizers import Finalizers
from pykvd.client.runtime.forking import OwningProcess, PerProcess
from pykvd.client.runtime.nesting import deeper, depth
from pykvd.client.runtime.threads import Job, in_greenlet
from pykvd.client.runtime.timer import Timer
from pykvd.client.services.cancellation import CLOSE_TIMEOUT
from pykvd.client.sync.deferring import DeferredEndings
from pykvd.client.transport import CallError, Stream
from pykvd.client.wire.reconnecting import reconnect
from pykvd.common import clocks
from pykvd.common.platforms import LONGEST_WAIT_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.time_slice import TimeSlice
    from pykvd.client.transport import Transport

T = TypeVar("T")

HELPERS: Final = 4
"""The most threads that run plans in the background; they end when there is nothing to do."""
POLL: Final = 0.005
"""Seconds between polls for unfinished plans; an interrupt could leave a `Condition` locked."""


def _await(step: Await) -> None:
    signal = cast("threading.Event", step.signal)
    end = inf if step.deadline is None else step.deadline
    while not signal.wait(min(left := max(0.0, end - clocks.monotonic()), LONGEST_WAIT_S)):
        if left <= LONGEST_WAIT_S:
            raise TimeoutError


class Runner(PerProcess):
    """Does the I/O of `Client`, whose calls are plans: generators that yield I/O steps.

    A runner has one transport per endpoint. Any thread may use it.
    """

    def __init__(
        self, dial: Callable[[str], Transport], *, redials: bool = False, tracing: bool = False
    ) -> None:
        """Set up the client's I/O; `dial` creates the transport to an endpoint.

        `redials` says that `dial` also works in a forked child.
        """
        self.dial = dial
        self._redials = redials
        self._tracing = tracing
        self._maker = OwningProcess()
        self.finalizers = Finalizers()
        self._closed = False
        super().__init__()

    def _begin(self) -> None:
        self._transports: dict[tuple[str, bool, int], Transport] = {}
        """The transports, by endpoint, whether the caller is a greenlet, and `nesting.depth`.

        Greenlets and real threads cannot share a connection, nor can a signal handler and the call
        that it interrupted.
        """
        self._lock = threading.RLock()
        self._ended = threading.Event()
        """Set when the transports are closed."""
        self._unsettled: set[object] = set()
        """The running plans that may have something to undo; `close` waits for them."""
        self._detached: deque[Plan[None]] = deque()
        """The plans that wait for a thread."""
        self._helpers = 0
        self._spawned: dict[Job[None], Callable[[], None]] = {}
        """The jobs of plans that run until they are stopped, each with its stop function."""
        self._deferred = DeferredEndings()
        self._timers = {is_green: Timer(self._ended) for is_green in (False, True)}

    @property
    def closed(self) -> bool:
        """Whether the runner refuses new plans."""
        return self._closed

    def run(self, plan: Plan[T]) -> T:
        """Perform the I/O steps that the generator `plan` yields, and return its result.

        Raises the plan's errors, and ClientClosed.
        """
        self.check()
        return self._drive(self._as_call(plan))

    def run_untraced(self, plan: Plan[T]) -> T:
        """Like `run`, but without tracing; for the client's background work."""
        self.check()
        return self._drive(plan)

    def settle(self, plan: Plan[T]) -> T:
        """Like `run`, but `close` waits for `plan`, so that it can still undo its writes."""
        self.check()
        return self.resume(plan)

    def resume(self, plan: Plan[T]) -> T:
        """Run the rest of a call's `plan`, even if the client is closing; `close` waits for it."""
        return self.settle_late(self._as_call(plan))

    def settle_late(self, plan: Plan[T]) -> T:
        """Run the I/O steps of `plan` even while the client is closing; `close` waits for them."""
        try:
            self._unsettled.add(plan)
            return self._drive(plan)
        finally:
            self._unsettled.discard(plan)

    def run_blocking(self, work: Callable[..., T], *arguments: object) -> T:
        """Call a function that may wait for a disk; the asyncio runner needs a thread for that."""
        return work(*arguments)

    def give_way(self, time_slice: TimeSlice) -> None:
        """Let other greenlets run; also after `close`, when an iterator may still have items."""
        with contextlib.suppress(ClientClosed):
            self._drive(time_slice.give_way())

    def _as_call(self, plan: Plan[T]) -> Plan[T]:
        """Wrap a call that the program has made for OpenTelemetry tracing, if tracing is on.

        Background plans are not traced.
        """
        if not self._tracing:
            return plan
        from pykvd.client.core.tracing import traced_call  # noqa: PLC0415 - an extra

        return traced_call(plan)

    def _drive(self, plan: Plan[T]) -> T:
        try:
            step = next(plan)
            while True:
                try:
                    result = self._do(step)
                except BaseException as failure:  # noqa: BLE001 - the plan decides
                    step = plan.throw(self._seen(failure))
                else:
                    step = plan.send(result)
        except StopIteration as done:
            result = done.value
            return cast("T", result)
        except BaseException:
            # Close the generator now, so that its `finally` blocks run: a stored traceback would
            # keep it alive, and delay them.
            plan.close()
            raise

    def check(self) -> None:
        """Raise ClientClosed if closed, or RuntimeError in a forked child that cannot reconnect."""
        if self._closed:
            raise ClientClosed
        if not self._redials:
            self._maker.check("client")
        self._check_process()

    def spawn(self, plan: Plan[None], stop: Callable[[], None]) -> None:
        """Run the I/O steps of `plan` in a new thread; closing the client calls `stop`."""
        self.check()
        job = Job(partial(self._ignore, plan), lambda: self._spawned.pop(job, None))
        self._spawned[job] = stop
        try:
            # Use a real `threading.Thread`, because this work may call the program's callbacks.
            job.start_thread()
        except RuntimeError:
            self._spawned.pop(job, None)
            raise

    def call_soon(self, call: Callable[[], None]) -> Callable[[], object]:
        """Run `call` in another thread after a short delay; return a function that cancels it."""
        return self._timers[in_greenlet()].add(call)

    def cancel(self, close: Callable[[], None], *, defer: bool) -> None:
        """Call `close` now, or with `defer` soon in another thread."""
        self._check_process()
        if not defer:
            close()
        elif not self._closed:
            self._deferred.cancel(close)

    def end(self, work: Callable[[], T]) -> T | None:
        """Call `work`, which releases a lock or the like; None if it goes on in the background."""
        self._check_process()
        if is_reentrant():
            return self._deferred.run(work)
        self._deferred.wait(threading.get_ident())
        return work()

    def end_later(self, work: Callable[[], None]) -> None:
        """Start `work`, which releases a lock or the like, without waiting; for finalizers."""
        if not self._closed:
            self._deferred.start(work)

    def close(self, wake: Callable[[], None]) -> None:
        """End all calls; `wake` first interrupts waiting calls, so that they can undo writes."""
        self._check_process()
        self._deferred.wait()
        self._closed = True
        self.finalizers.clear()
        spawned = self._spawned.copy()
        for stop in spawned.values():
            stop()
        wake()
        self._wait_settled()
        self._ended.set()
        with self._lock:
            transports = list(self._transports.values())
        for transport in transports:
            transport.close()
        self._wait_settled()
        for job in spawned:
            job.wait(clocks.monotonic() + CLOSE_TIMEOUT)

    def _do(self, step: Step) -> object:
        if isinstance(step, Send):
            transport = self._transport(step.endpoint)
            return deeper(transport.unary, step.path, step.request, step.deadline, step.metadata)
        if isinstance(step, Receive):
            return deeper(cast("Stream", step.stream).receive, step.deadline)
        if isinstance(step, Open):
            transport = self._transport(step.endpoint)
            if step.reconnect:
                deeper(reconnect, transport)
            return deeper(transport.stream, step.path, step.deadline, step.metadata)
        if isinstance(step, Await):
            return deeper(_await, step)
        if isinstance(step, Finish):
            if step.deadline is None:
                return self._drive(step.plan)
            # Register the work now as one that `close` must wait for: the caller may time out and
            # close the client before the new thread has begun.
            self._unsettled.add(step.plan)
            return Job(partial(self.settle_late, step.plan)).run(step.deadline)
        if isinstance(step, Detach):
            if step.expendable:
                return not self._closed and Job(partial(self._ignore, step.plan)).start()
            self._detach(step.plan)
            return True
        assert isinstance(step, Pause)
        if self._ended.wait(step.seconds):
            raise ClientClosed
        return None

    def _ignore(self, plan: Plan[None]) -> None:
        """Run the I/O steps of a background job, and ignore its etcd errors and timeouts."""
        with contextlib.suppress(EtcdError, TimeoutError):
            self._drive(plan)

    def _detach(self, plan: Plan[None]) -> None:
        with self._lock:
            self._detached.append(plan)
            if self._helpers == HELPERS:
                return
            self._helpers += 1
        if not Job(self._help).start():
            with self._lock:
                # No thread could be started, so the background job stays queued until a later job
                # starts one.
                self._helpers -= 1

    def _help(self) -> None:
        """Run the queued background jobs in this thread until none is left."""
        while True:
            with self._lock:
                if not self._detached:
                    self._helpers -= 1
                    return
                plan = self._detached.popleft()
            self._ignore(plan)

    def _wait_settled(self) -> None:
        limit = clocks.monotonic() + CLOSE_TIMEOUT
        while (self._unsettled or self._helpers) and clocks.monotonic() < limit:
            threading.Event().wait(POLL)  # not `time.sleep`, which programs' tests patch

    def _seen(self, failure: BaseException) -> BaseException:
        """Return ClientClosed for a failure that closing the client has caused."""
        if self._ended.is_set() and isinstance(failure, CallError):
            return ClientClosed()
        return failure

    def _transport(self, endpoint: str) -> Transport:
        key = endpoint, in_greenlet(), depth.get()
        transport = self._transports.get(key)
        if transport is None:
            with self._lock:
                if self._ended.is_set():
                    raise ClientClosed
                transport = self._transports.get(key) or self.dial(endpoint)
                self._transports[key] = transport
        return transport
