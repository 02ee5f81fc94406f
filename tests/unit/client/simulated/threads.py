"""Real threads on virtual time: one runs at a time, until it waits, so a seed repeats its run.

The scheduler's own thread hands a thread the baton, and gets it back when that thread waits or
ends. The client's modules get a `threading` and a `_thread` whose waits do that.
"""

import _thread
import importlib
import pkgutil
import sys
import threading
import traceback
from functools import cache, partial

import pykvd.client
from pykvd.client.runtime import threads
from tests.harness.wait import wait_until

JITTER = 1e-4
"""The most seconds that a thread takes to wake or start, so that seeds differ in their order."""
PATIENCE = 60
"""Real seconds after which a thread counts as waiting for something that is not simulated."""


class Ended(BaseException):
    """Unwinds the threads that are left when a run has failed."""


class Strand:
    """One thread, which runs only while it has the baton."""

    def __init__(self, work):
        self.work = work
        self.baton = _taken_lock()
        self.wait = 0
        """The number of its present wait; a wake-up for an earlier one does nothing."""
        self.pending = None
        """An exception that it raises in its present or next wait."""


def _taken_lock():
    lock = _thread.allocate_lock()
    lock.acquire()
    return lock


class Threads:
    """All threads of a run."""

    def __init__(self, scheduler, rng):
        self._scheduler, self._rng = scheduler, rng
        self._back = _taken_lock()
        self._failure = None
        self._ending = False
        self.current = None
        self.alive = {}

    def start(self, function, arguments=()):
        """As `_thread.start_new_thread`."""
        if self._ending:
            raise Ended
        strand = Strand(partial(function, *arguments))
        self.alive[strand] = _thread.start_new_thread(self._live, (strand,))
        self.wake(strand)
        return self.alive[strand]

    def _live(self, strand):
        strand.baton.acquire()
        try:
            strand.work()
        except BaseException as failure:  # noqa: BLE001 - it ends the run
            self._failure = self._failure or failure
        strand.work = None
        threading._active.pop(self.alive.pop(strand), None)
        self._back.release()

    def wake(self, strand, seconds=0.0):
        """End the present wait of a thread."""
        seconds += self._rng.uniform(0, JITTER)
        self._scheduler.after(seconds, partial(self._resume, strand, strand.wait))

    def _resume(self, strand, wait):
        if strand.wait == wait and strand in self.alive:
            strand.wait += 1
            self.current = strand
            strand.baton.release()
            assert self._back.acquire(timeout=PATIENCE), "a thread waits in real time"
            self.current = None
            if self._failure and not self._ending:
                raise self._failure

    def interrupt(self, strand, error):
        """Raise an exception in a thread that waits, as the handler of a signal does."""
        strand.pending = error
        self._resume(strand, strand.wait)

    def wait_until(self, condition, waiters, seconds):
        """Whether the condition holds in time; whoever changes it wakes the `waiters`."""
        strand = self.current
        end = None if seconds is None else self._scheduler.now + seconds
        while not condition():
            if self._ending:
                raise Ended
            if end is not None and self._scheduler.now >= end:
                return False
            assert strand, "the event loop would block"
            if end is not None:
                self.wake(strand, end - self._scheduler.now)
            waiters.append(strand)
            self._back.release()
            strand.baton.acquire()
            waiters.remove(strand)
            if strand.pending:
                error, strand.pending = strand.pending, None
                raise error
        return True

    def wake_all(self, waiters):
        for strand in waiters:
            self.wake(strand)

    def end(self):
        """Leave no thread behind."""
        self._ending = True
        for strand in list(self.alive):
            self._resume(strand, strand.wait)

    def install(self, patch):
        """Make the client's threads and their waits ours."""
        # Real threads of an earlier test may still run, and must not use the simulated locks.
        wait_until(lambda: not _has_job_threads(), "the client's real threads to end")
        lock = partial(Lock, self)
        ours = {
            "_thread": _Overlay(_thread, allocate_lock=lock, start_new_thread=self.start),
            "threading": _Overlay(
                threading,
                Lock=lock,
                Event=partial(Event, self),
                Condition=partial(Condition, self),
                Thread=partial(Thread, self),
            ),
        }
        patch.setattr("pykvd.client.runtime.threads._spares", [])
        for module in _modules_that_wait():
            for name in ours.keys() & vars(module).keys():
                patch.setattr(module, name, ours[name])


def _has_job_threads():
    stacks = map(traceback.walk_stack, sys._current_frames().values())
    return any(frame.f_code is threads._serve.__code__ for stack in stacks for frame, _ in stack)


@cache
def _modules_that_wait():
    found = pkgutil.walk_packages(pykvd.client.__path__, "pykvd.client.")
    names = [each.name for each in found if ".wire" not in each.name]
    return [importlib.import_module(name) for name in (*names, "concurrent.futures._base")]


class _Overlay:
    def __init__(self, module, **replaced):
        vars(self).update(vars(module), **replaced)


class Lock:
    def __init__(self, threads):
        self._threads, self._waiters, self._locked = threads, [], False

    def acquire(self, blocking=True, timeout=-1):
        seconds = 0 if not blocking else None if timeout < 0 else timeout
        is_free = self._threads.wait_until(lambda: not self._locked, self._waiters, seconds)
        self._locked = True
        return is_free

    def release(self, *_):
        if not self._locked:
            raise RuntimeError("release unlocked lock")
        self._locked = False
        self._threads.wake_all(self._waiters)

    def locked(self):
        return self._locked

    __enter__, __exit__ = acquire, release


class Event:
    def __init__(self, threads):
        self._threads, self._waiters, self._is_set, self._sets = threads, [], False, 0

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        self._sets += 1
        self._threads.wake_all(self._waiters)

    def clear(self):
        self._is_set = False

    def wait(self, timeout=None):
        sets = self._sets
        is_over = self._is_set or self._threads.wait_until(
            lambda: self._sets > sets, self._waiters, timeout
        )
        return bool(is_over)


class Condition(Event):
    """It needs no lock, because no other thread runs before this one waits."""

    def __enter__(self):
        pass

    def __exit__(self, *_):
        pass

    def notify_all(self):
        self.set()
        self.clear()


class Thread(threading.Thread):
    def __init__(self, threads, **options):
        super().__init__(**options)
        self._threads, self._over = threads, Event(threads)

    def start(self):
        self._ident = self._threads.start(self._live)
        threading._active[self._ident] = self

    def _live(self):
        try:
            self.run()
        finally:
            self._over.set()

    def is_alive(self):
        return self._ident is not None and not self._over.is_set()

    def join(self, timeout=None):
        self._over.wait(timeout)


def where(threads):
    """The names of the functions that each thread is in."""
    frames, stacks = sys._current_frames(), []
    for ident in threads.alive.values():
        frame, names = frames.get(ident), []
        while frame:
            names.append(frame.f_code.co_qualname)
            frame = frame.f_back
        stacks.append(" > ".join(reversed(names)))
    return stacks
