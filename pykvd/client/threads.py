"""The client's own threads, also in a process that gevent patches after they have started.

`gunicorn --preload -k gevent` patches after the fork, when a mirror follows in a real thread
already. A real lock or socket blocks all greenlets, so the two sides share no connection and no
watch stream.
"""

from __future__ import annotations

import _thread
import sys
import threading
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

WAKE = 0.25
"""Seconds that a caller sleeps at most: an exception from another thread does not wake it."""

_real_threads: set[int] = set()


def _is_patched() -> bool:
    ask = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return bool(ask and ask("select"))


def in_greenlet() -> bool:
    """Whether the caller is on the side of gevent."""
    return _is_patched() and threading.get_native_id() not in _real_threads


def make_thread(work: Callable[[], None], name: str = "pykvd-client") -> threading.Thread:
    """A daemon thread that is not started yet."""

    def run() -> None:
        _real_threads.add(threading.get_native_id())
        ident = threading.get_ident()
        try:
            work()
        finally:
            _real_threads.discard(threading.get_native_id())
            # Patching changes the ident, under which `threading` then fails to find the thread.
            active = vars(threading).get("_active", {})
            if threading.get_ident() != ident and ident in active:
                active[threading.get_ident()] = active.pop(ident)

    return threading.Thread(target=work if _is_patched() else run, name=name, daemon=True)


def run_aside(
    work: Callable[[], None], seconds: float | None = None, then: Callable[[], None] = lambda: None
) -> None:
    """Run `work` in a new thread, where no signal's handler raises, and wait at most `seconds`.

    Unlike `Thread.start` and `Event.wait`, this may be interrupted anywhere. `then` follows in that
    thread, and is not waited for.
    """
    done = _thread.allocate_lock()
    done.acquire()
    is_real = not _is_patched()

    def run() -> None:
        ident = threading.get_ident()
        if is_real:
            _real_threads.add(threading.get_native_id())
        try:
            try:
                work()
            finally:
                done.release()
            then()
        finally:
            if is_real:
                _real_threads.discard(threading.get_native_id())
                vars(threading).get("_active", {}).pop(ident, None)  # logging lists it for ever

    if _start(run):
        while not done.acquire(timeout=seconds or WAKE) and seconds is None:
            pass
    else:
        work()  # a lock must be released also at the exit, or without a thread to spare


def _start(run: Callable[[], None]) -> bool:
    try:
        return not sys.is_finalizing() and bool(_thread.start_new_thread(run, ()))
    except RuntimeError as error:
        if "new thread" in str(error):
            return False
        raise  # from a signal's handler
