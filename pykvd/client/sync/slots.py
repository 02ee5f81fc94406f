"""Calls the program's handler for each job of a blocking `Queue.work`.

A *slot* is the capacity for one running job; there are `concurrency` of them, each with a thread.
With one slot and no `job_timeout`, the handler runs in the thread that called `work` instead. A
`Run` is one attempt at one job. `queues.worker` makes the requests to the store.
"""

from __future__ import annotations

import _thread
import contextlib
import contextvars
import math
from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.client.errors import ClientClosed
from pykvd.client.runtime.endings import call_back
from pykvd.client.runtime.forking import OwningProcess
from pykvd.client.runtime.threads import Job

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.queues.runs import Run
    from pykvd.client.queues.worker import Worker
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.runner import Runner

HUNG_MAX: Final = 20
"""`work` raises RuntimeError once this many handlers are still running past their `job_timeout`."""


def work(runner: Runner, worker: Worker[Lease], handler: Callable[[Run[Lease]], object]) -> None:
    """Run a worker until it ends; if an error has ended it, raise that error."""
    runner.check()
    worker.wake = _Bell()
    owner = OwningProcess()
    slots = _Slots(worker, handler)

    def talk_to_store() -> None:
        with contextlib.suppress(ClientClosed):  # the loop below sees `runner.closed`
            runner.settle(worker.run(slots.start))

    try:
        # Make the requests in a separate thread, where Ctrl-C cannot interrupt a write.
        Job(talk_to_store, slots.callers_bell.set).start_thread()
        while not worker.may_return():
            slots.tend()
            if runner.closed:
                raise ClientClosed  # noqa: TRY301
    except BaseException as failure:
        # If the handler has forked and this is the child, only re-raise: the worker and its jobs
        # belong to the parent.
        if not owner.inherited:
            worker.interrupt(failure)
            while not worker.may_return():
                slots.callers_bell.wait(worker.expire(slots.abandon))
        raise
    finally:
        slots.close()
    if worker.error:
        raise worker.error


class _Bell:
    """An event that wakes one waiter and then resets; Ctrl-C cannot leave it locked."""

    def __init__(self) -> None:
        self._lock = _thread.allocate_lock()
        self._lock.acquire()

    def set(self) -> None:
        if self._lock.locked():
            with contextlib.suppress(RuntimeError):  # another thread was faster
                self._lock.release()

    def clear(self) -> None:
        self._lock.acquire(blocking=False)

    def is_set(self) -> bool:
        return not self._lock.locked()

    def wait(self, timeout: float = -1) -> bool:
        return self._lock.acquire(timeout=timeout)


class _Slots:
    """The threads that call a worker's handler. They are started when they are first needed."""

    def __init__(self, worker: Worker[Lease], handler: Callable[[Run[Lease]], object]) -> None:
        self._worker = worker
        self._handler = handler
        self._context = contextvars.copy_context()
        self._owner = OwningProcess()
        self._has_threads = worker.slots > 1 or worker.timeout < math.inf
        self._waiting: deque[Run[Lease]] = deque()
        self._bell = _Bell()
        self.callers_bell = _Bell()
        """Wakes the caller of `work`."""
        self._started = self._abandoned = 0
        self._in_handler: set[Run[Lease]] = set()
        self._hung: set[Run[Lease]] = set()
        self._is_closed = False

    def start(self, runs: list[Run[Lease]]) -> None:
        """Hand jobs to the threads."""
        if self._has_threads:
            while self._started - self._abandoned < len(self._worker.held):
                self._context.copy().run(lambda: Job(self._serve).start_thread())
                self._started += 1
        self._waiting += runs
        (self._bell if self._has_threads else self.callers_bell).set()

    def tend(self) -> None:
        """Do one step in the thread that called `work`.

        If the slots have no threads and a job is waiting, call its handler. Otherwise fail the runs
        that exceed `job_timeout`, and wait briefly.
        """
        if self._waiting and not self._has_threads:
            self._call(self._waiting.popleft())
        else:
            self.callers_bell.wait(self._worker.expire(self.abandon))

    def abandon(self, run: Run[Lease]) -> None:
        """Stop waiting for a handler that has timed out; its slot gets a new thread."""
        self._abandoned += 1
        self._hung = {each for each in (*self._hung, run) if each in self._in_handler}
        if len(self._hung) >= HUNG_MAX:
            text = (
                f"{len(self._hung)} handlers are still running after their job_timeout; give "
                "their blocking calls a timeout, and start the process again"
            )
            self._worker.fail(RuntimeError(text))

    def close(self) -> None:
        """Let the idle threads end."""
        self._is_closed = True
        self._bell.set()

    def _serve(self) -> None:
        while not self._is_closed:
            try:
                run = self._waiting.popleft()
            except IndexError:
                self._bell.wait()
                continue
            # Wake one more thread if jobs are left. Threads are woken one by one, not all at once,
            # so that if the jobs are short, this thread can finish them before the others run,
            # which saves context switches.
            if self._waiting:
                self._bell.set()
            if not self._call(run):
                return
            del run  # an idle thread must not keep the last payload in memory
        self._bell.set()

    def _call(self, run: Run[Lease]) -> bool:
        """Call the handler, and pass its return value or exception to the worker.

        Returns False if the worker had already failed the attempt, because it exceeded
        `job_timeout` or because an exception such as Ctrl-C is ending `work`.
        """
        worker = self._worker
        returned = failure = None
        if not worker.begin(run):
            return True
        try:
            self._in_handler.add(run)
            returned = call_back(self._handler, run)
        except BaseException as error:
            # Whatever the handler raises fails its attempt. An interrupt, such as KeyboardInterrupt
            # or SystemExit, also stops the worker.
            is_interrupt = not isinstance(error, Exception)
            if self._owner.inherited or (is_interrupt and not self._has_threads):
                raise
            failure = error
            if is_interrupt:
                worker.fail(error)
        finally:
            self._in_handler.discard(run)
        self._owner.check("job")
        return worker.report(run, returned, failure)
