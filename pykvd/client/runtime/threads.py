"""The client's own threads, also in a process that gevent patches after they have started.

`gunicorn --preload -k gevent` patches after the fork, when a mirror follows in a real thread
already. A real lock or socket blocks all greenlets, so the two sides share no connection and no
watch stream.
"""

from __future__ import annotations

import _thread
import atexit
import contextvars
import os
import sys
import threading
from functools import partial
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Generic, TypeVar

from pykvd.common import clocks

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")

WAKE = 0.25
"""A waiting caller wakes after so many seconds, to notice exceptions set by other threads."""
SPARE = 0.02
"""Seconds that a thread waits for another `Job` after finishing one, so that a loop reuses it."""

EXIT_WAIT = 0.5
"""The most seconds to wait, when Python exits, for started threads that have not run yet."""

#: The `Job` objects whose OS thread is started but has not run yet. The key is the job's `id()`,
#: and the value is the ID of the process that started it, since a forked child lacks that thread.
_starting: dict[int, int] = {}
_real_threads: set[int] = set()
_spares: list[_Spare] = []
#: Saved at import, so that it still starts an OS thread after gevent has patched `_thread`.
_start_real_thread = _thread.start_new_thread


def under_eventlet() -> bool:
    """Whether eventlet has patched the process."""
    has_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    return bool(has_patched and has_patched("select"))


def _under_gevent() -> bool:
    has_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    # Check `_thread` too, which gevent patches well before `select`. Between the two patches, an OS
    # thread that starts a thread would get a greenlet instead, which dies with that OS thread.
    return bool(has_patched and (has_patched("select") or has_patched("_thread")))


def _is_patched() -> bool:
    # Test for the module first, which is quick: this function runs in every call of a client.
    if "greenlet" not in sys.modules:
        return False
    return _under_gevent() or under_eventlet()


def in_greenlet() -> bool:
    """Whether the caller runs in a greenlet of gevent or eventlet, not in a real thread."""
    return _is_patched() and threading.get_native_id() not in _real_threads


def may_dial_in_background() -> bool:
    """False after gevent's `patch_all(thread=False)`: a socket then serves only its own thread."""
    return not (in_greenlet() and isinstance(_thread.start_new_thread, BuiltinFunctionType))


def in_hub() -> bool:
    """Whether the caller runs in the event loop of gevent or eventlet, where nothing may wait."""
    if not in_greenlet():
        return False
    current = sys.modules["greenlet"].getcurrent()
    if under_eventlet():
        return current is sys.modules["eventlet.hubs"].get_hub().greenlet
    return isinstance(current, sys.modules["gevent.hub"].Hub)


def make_thread(work: Callable[[], None], name: str) -> threading.Thread:
    """Create a daemon thread for `work`, without starting it."""

    def run() -> None:
        _real_threads.add(threading.get_native_id())
        ident = threading.get_ident()
        try:
            work()
        finally:
            _real_threads.discard(threading.get_native_id())
            # Monkey-patching by gevent changes a running thread's ident. Move its entry to the new
            # ident, or `threading` would fail to find the thread when it ends.
            active = vars(threading).get("_active", {})
            if threading.get_ident() != ident and ident in active:
                active[threading.get_ident()] = active.pop(ident)

    return threading.Thread(target=work if _is_patched() else run, name=name, daemon=True)


class Job(Generic[T]):
    """Runs a function in another thread, safe from Ctrl-C, with the caller's context variables.

    Unlike `Thread.start` and `Event.wait`, its methods may be interrupted anywhere.
    """

    def __init__(self, work: Callable[[], T], then: Callable[[], object] = lambda: None) -> None:
        """Prepare the job; `then` runs after `work` in the same thread, and is not waited for."""
        self._work = work
        self._then = then
        self._results: list[T] = []
        self._failures: list[BaseException] | None = None
        """The exceptions for a caller that waits. If None, Python reports them as for any thread.
        """
        self._ident: int | None = None
        self._done = _thread.allocate_lock()
        self._done.acquire()

    def start(self) -> bool:
        """Start the job in another thread; False if none can start, as when Python exits."""
        run = partial(contextvars.copy_context().run, self._run)
        if not _is_patched():
            _starting[id(self)] = os.getpid()
            if not (is_started := _start_or_reuse(partial(_as_real, run))):
                del _starting[id(self)]
            return is_started
        if in_greenlet():
            return _start(run)
        # gevent has patched the process, but the caller is a plain OS thread. Start another OS
        # thread: a greenlet would be suspended whenever the caller's thread blocks, and would die
        # with that thread.
        return _start(partial(_as_real, run), _start_real_thread)

    def start_thread(self, name: str = "pykvd-client") -> None:
        """Start the job in a `threading.Thread`, which debuggers and coverage tools follow.

        Raises RuntimeError if no thread can start.
        """
        if _is_patched() and not in_greenlet() and self.start():
            return
        if sys.is_finalizing():  # `Thread.start` would wait for ever
            raise RuntimeError("can't start new thread")
        try:
            _starting[id(self)] = os.getpid()
            make_thread(partial(contextvars.copy_context().run, self._run), name).start()
        finally:
            _starting.pop(id(self), None)

    def run(self, deadline: float | None = None, undo: Callable[[], None] = lambda: None) -> T:
        """Start the job, wait for it, and return its result.

        If the caller is interrupted, or gets TimeoutError at the deadline, the work goes on and the
        caller calls `undo`.
        """
        self._failures = failures = list[BaseException]()
        try:
            if not self.start():
                # Without a thread do the work here: a lock must be released even while Python
                # exits.
                self._call()
            elif not self.wait(deadline):
                raise TimeoutError  # noqa: TRY301
            if self._results:
                return self._results.pop()
        except BaseException:
            undo()
            raise
        raise failures.pop()

    def wait(self, deadline: float | None) -> bool:
        """Wait for the job; return whether it has ended by the deadline.

        The job's own thread does not wait.
        """
        left = WAKE
        while left > 0 and self._ident != threading.get_ident():
            left = WAKE if deadline is None else max(deadline - clocks.monotonic(), 0)
            if self._done.acquire(timeout=min(left, WAKE)):
                self._done.release()
                return True
        return False

    def _run(self) -> None:
        _starting.pop(id(self), None)
        self._ident = threading.get_ident()
        try:
            self._call()
        finally:
            self._done.release()
            self._then()

    def _call(self) -> None:
        try:
            self._results.append(self._work())
        except BaseException as failure:
            if self._failures is None:
                raise
            self._failures.append(failure)


@atexit.register
def _let_threads_begin() -> None:
    """At exit, wait until each thread that was started is running.

    Early releases of Python 3.11 crash if a thread first runs while the interpreter shuts down.
    """
    deadline = clocks.monotonic() + EXIT_WAIT
    while os.getpid() in _starting.copy().values() and clocks.monotonic() < deadline:
        threading.Event().wait(0.001)  # not `time.sleep`, which programs' tests patch


def _as_real(run: Callable[[], None]) -> None:
    ident = threading.get_ident()
    _real_threads.add(threading.get_native_id())
    try:
        run()
    finally:
        _real_threads.discard(threading.get_native_id())
        # Logging makes `threading` register a dummy object for this raw thread. Remove it, or it
        # would stay for ever.
        vars(threading).get("_active", {}).pop(ident, None)


class _Spare:
    """An idle real thread that waits briefly for more work.

    An interrupted `offer` cannot leave the thread hanging.
    """

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._offers: list[Callable[[], None] | None] = []
        """Only the first offer counts. The thread itself adds None when it stops waiting."""
        self._wake = _thread.allocate_lock()
        self._wake.acquire()

    def offer(self, work: Callable[[], None]) -> bool:
        if self._pid != os.getpid() or sys.is_finalizing():
            return False
        self._offers.append(work)
        if is_taken := self._offers[0] is work:
            self._wake.release()
        return is_taken

    def wait(self) -> Callable[[], None] | None:
        _spares.append(self)
        self._wake.acquire(timeout=SPARE)
        _spares.remove(self)
        self._offers.append(None)
        return self._offers[0]


def _serve(works: list[Callable[[], None] | None]) -> None:
    # The work comes in a list, so that no argument keeps it alive once it is done.
    while works[0]:
        works[0]()
        works[0] = None
        if not _is_patched():
            works[0] = _Spare().wait()


def _start_or_reuse(work: Callable[[], None]) -> bool:
    for spare in _spares[::-1]:
        if spare.offer(work):
            return True
    return _start(partial(_serve, [work]))


def _start(run: Callable[[], None], start: Callable[..., int] | None = None) -> bool:
    try:
        return not sys.is_finalizing() and bool((start or _thread.start_new_thread)(run, ()))
    except RuntimeError as error:
        if "new thread" in str(error):
            return False
        # Any other RuntimeError was raised by a signal handler, and must reach the program.
        raise
