"""A signal's handler raises at every line of the caller's thread: nothing stays held or stuck."""

import asyncio
import gc
import itertools
import linecache
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from pykvd.client import AsyncClient, Client, txn
from pykvd.client.locks.line import Line
from pykvd.client.wire.blocking import BlockingTransport
from tests.harness import PYKVD, eventually, wait_until
from tests.harness.freezing import frozen

#: The files whose code holds a lock that all calls need, or reads for all of them.
SHARING = "shared.py", "watch_multiplexer.py", "watching.py"


class TimeLimitError(Exception):
    """As Celery's."""


@pytest.fixture(scope="module")
def kind():
    return PYKVD


@pytest.fixture
def client(server):
    with Client(server.endpoint, timeout=30) as client:
        yield client


def interrupted(work, nth, kind):
    """The exception that was raised at the nth line or call of `work`; None if it has fewer."""
    lines, error = itertools.count(), kind()

    def trace(frame, event, _):
        if f"{os.sep}pykvd{os.sep}" not in frame.f_code.co_filename:
            return None
        # Tracing can raise between such a block and the release of its lock; a signal cannot.
        is_atomic = "with self._lock:" in linecache.getline(
            frame.f_code.co_filename, frame.f_lineno
        )
        if event in {"call", "line"} and not is_atomic and next(lines) == nth:
            error.args = (frame.f_code.co_qualname, frame.f_lineno - frame.f_code.co_firstlineno)
            raise error
        return trace

    before = sys.gettrace()
    gc.disable()  # Python ignores an exception in the finalizer of an earlier test's garbage
    sys.settrace(trace)
    try:
        work()
    except kind:
        return error
    finally:
        sys.settrace(before)
        gc.enable()
    assert not error.args, "the interrupt was swallowed"
    return None


def everywhere(work, kind=TimeLimitError):
    kept = []  # with their tracebacks, as in a notebook
    while error := interrupted(work, len(kept), kind):
        kept.append(error)
        yield error
    assert len(kept) > 20


def block(manager):
    def work():
        with manager:
            pass

    return work


def assert_renews(client):
    with client.lease(60) as lease:
        lease.ttl = 0.3  # the first renewal is due after a third of this
        lease.keep_alive()
        wait_until(lambda: client._leases.renewed_until(lease.id) > 0, "a renewal", 20)


WORKS = {
    "lock": lambda client, name: block(client.lock(name, ttl=600)),
    "given lease": lambda client, name: block(client.lock(name, lease=client.lease(600))),
    "election": lambda client, name: block(client.election(name, ttl=600)),
    "semaphore": lambda client, name: block(client.semaphore(name, 2, ttl=600)),
    "double barrier": lambda client, name: block(client.double_barrier(name, 1, ttl=600)),
    "claim": lambda client, name: block(client.queue("jobs").claim(ttl=600)),
    "lead": lambda client, name: lambda: client.lead(name, lambda _: None, ttl=600),
}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("recipe", WORKS)
def test_interrupting_the_with_block_of_a_lock_or_other_recipe_leaks_no_key_or_lease(
    client, name, recipe
):
    work = WORKS[recipe](client, name)
    leases = set(client.leases())
    client.queue("jobs").put("")
    for error in everywhere(work, KeyboardInterrupt if recipe == "lock" else TimeLimitError):
        wait_until(
            lambda: set(client.leases()) <= leases and not client.count(name, prefix=True),
            f"the release after {error!r}",
            10,
        )
        if recipe == "claim":
            client.queue("jobs").put("")
    assert_renews(client)


def test_client_reconnects_after_an_async_exception_hits_while_it_holds_its_connect_mutex(client):
    def profile(frame, event, _):
        is_there = event == "c_return" and frame.f_code.co_qualname == "BlockingTransport._ready"
        if is_there and frame.f_locals["self"]._dialling.locked():
            raise TimeLimitError

    sys.setprofile(profile)
    try:
        with pytest.raises(TimeLimitError):
            client.get("absent")
    finally:
        sys.setprofile(None)
    assert client.get("absent", timeout=10) is None


def test_an_interrupt_at_any_line_of_acquire_or_release_leaves_no_lock_key(client, name):
    lock = client.lock(name, ttl=600)
    for error in everywhere(lambda: lock.acquire(timeout=10) and lock.release()):
        if error.args in {("Lock.release", line) for line in (0, 2, 3)}:  # before its `try`
            lock.release()
        wait_until(lambda: not client.count(name, prefix=True), f"the release after {error!r}", 10)


def test_an_interrupt_at_any_line_of_a_service_registration_leaves_no_key_behind(client, name):
    made = []
    for error in everywhere(lambda: made.append(client.register(name, ttl=600))):
        wait_until(lambda: not client.get(name), f"the deletion after {error!r}", 10)
    made.pop().close()


def test_an_interrupt_at_any_line_of_a_lease_block_stops_its_renewals(client):
    leases = [client.lease(600)]

    def work():
        with leases[-1]:
            pass

    for error in everywhere(work):
        wait_until(lambda: not client._leases._has_work(), f"the end after {error!r}", 10)
        leases.append(client.lease(600))
    assert_renews(client)


def test_an_interrupted_call_inside_a_lock_block_leaves_the_connection_usable(client, name):
    with client.lock(name, on_lost="raise"):
        for _ in everywhere(lambda: client.get(name)):
            assert client.get(name, timeout=10) is None
        assert_renews(client)


def test_the_client_stays_usable_after_an_interrupt_at_any_line_of_a_get(client, name):
    client.get(name)
    for _ in everywhere(lambda: client.get(name)):
        assert client.get(name, timeout=10) is None


def test_a_signal_ends_the_wait_for_a_lock_and_removes_the_waiters_key(client, name):
    def interrupt():
        wait_until(lambda: client.count(name, prefix=True) == 2, "the waiter")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with client.lock(name, on_lost="raise"), ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            with pytest.raises(KeyboardInterrupt):
                client.lock(name).acquire()
            wait_until(lambda: client.count(name, prefix=True) == 1, "the waiter to leave")
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("recipe", ["lock", "semaphore", "election", "claim"])
def test_an_uncontended_recipe_is_taken_and_released_in_the_callers_thread(
    client, name, recipe, monkeypatch
):
    threads, unary = [], BlockingTransport.unary

    def noting(transport, path, *arguments):
        if "/Txn" in path or "/Lease" in path:
            threads.append(threading.get_ident())
        return unary(transport, path, *arguments)

    client.queue("jobs").put("")
    monkeypatch.setattr(BlockingTransport, "unary", noting)
    WORKS[recipe](client, name)()
    assert set(threads) == {threading.get_ident()}
    assert len(threads) == 2 or recipe == "claim"  # which may also survey its queue


@pytest.mark.timeout(300)
def test_a_signal_handler_takes_a_lock_and_writes_at_any_line_of_its_threads_own_lock(client, name):
    handled = []

    def handler():
        with client.lock(f"{name}-inner-{len(handled)}", ttl=600, timeout=20) as lock:
            assert client.txn().when(lock.held()).then(txn.put(f"{name}-n", "")).commit().succeeded
        handled.append(True)

    def trace(frame, event, _):
        # Tracing is off within a trace function, so the handler runs once for each line.
        is_ours = f"{os.sep}pykvd{os.sep}client{os.sep}" in frame.f_code.co_filename
        if is_ours and (place := (frame.f_code, frame.f_lineno)) not in seen and event == "line":
            seen.add(place)
            handler()
        return trace if is_ours else None

    seen, before = set(), sys.gettrace()
    handler()
    sys.settrace(trace)
    try:
        with client.lock(name, ttl=600, on_lost="raise"):
            pass
    finally:
        sys.settrace(before)
    assert len(handled) > 200
    wait_until(lambda: client.count(name, prefix=True) == 1, "all releases")


@pytest.mark.parametrize("caller", ["work", "schedule"])
def test_a_lock_in_a_job_is_taken_and_released_in_the_jobs_thread(
    client, name, caller, monkeypatch
):
    threads, unary, stop = [], BlockingTransport.unary, threading.Event()

    def noting(transport, path, request, *arguments):
        if path.endswith("/LeaseRevoke") or b"-lock/" in request:
            threads.append(threading.get_ident())
        return unary(transport, path, request, *arguments)

    def job(*_):
        with monkeypatch.context() as patch:
            patch.setattr(BlockingTransport, "unary", noting)
            block(client.lock(f"{name}-lock", ttl=600))()
        threads.append(threading.get_ident())
        stop.set()

    if caller == "work":
        client.queue(name).put("")
        client.queue(name).work(job, stop=stop)
    else:
        client.schedule(name, timedelta(days=1), job, stop=stop)
    assert threads == threads[-1:] * 3


@pytest.mark.timeout(300)
@pytest.mark.parametrize("call", ["get", "watch"])
def test_a_signal_handler_waits_for_a_lock_at_any_line_of_another_call(
    server, client, name, call, monkeypatch
):
    seen, behind, holders = set(), Line.behind, []

    def releasing_first(*arguments):
        # The waiter has seen the holder's key, and learns of this only through its watch.
        holders.pop().revoke()
        return behind(*arguments)

    def handler():
        holders.append(lease := other.lease(600))
        other.put(f"{name}/{len(seen)}/{lease.id:x}", "", lease=lease)
        with client.lock(f"{name}/{len(seen)}", ttl=600, timeout=20):
            assert not holders

    def trace(frame, event, _):
        if not frame.f_code.co_filename.endswith(SHARING):
            return None
        if event == "line" and (place := (frame.f_code, frame.f_lineno)) not in seen:
            seen.add(place)
            handler()
        return trace

    monkeypatch.setattr(Line, "behind", releasing_first)
    before = sys.gettrace()
    # With a watch open, the client's stream shares the connection of its calls.
    with Client(server.endpoint) as other, client.watch(f"{name}-key") as events:
        other.put(f"{name}-key", "")
        sys.settrace(trace)
        try:
            assert client.get(f"{name}-key") if call == "get" else next(events)
        finally:
            sys.settrace(before)
    assert len(seen) > 40
    wait_until(lambda: not client.count(f"{name}/", prefix=True), "all releases")


def test_a_signal_handler_writes_while_its_thread_waits_for_an_event(client, name):
    main = threading.main_thread().ident

    def interrupt():
        reading = lambda: sys._current_frames()[main].f_code.co_name == "_read_once"  # noqa: E731
        wait_until(reading, "the wait")
        signal.pthread_kill(main, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, lambda *_: client.put(name, "by the handler"))
    try:
        with client.watch(name) as events, ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            assert next(events).kv.value == b"by the handler"
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_an_alarms_timeout_error_reaches_the_caller_of_a_lock_at_a_frozen_server(
    server, client, name
):
    def alarm(*_):
        raise TimeoutError("the alarm")

    client.put(f"{name}-first", "")
    before = signal.signal(signal.SIGUSR1, alarm)
    main = threading.main_thread().ident

    def interrupt():
        reading = lambda: sys._current_frames()[main].f_code.co_name == "_read_once"  # noqa: E731
        wait_until(reading, "the call")
        signal.pthread_kill(main, signal.SIGUSR1)

    try:
        with frozen(server.process.pid), ThreadPoolExecutor(1) as pool:
            pool.submit(interrupt)
            with pytest.raises(TimeoutError, match="the alarm"):
                client.lock(name, ttl=600).acquire()
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert client.lock(name).acquire(timeout=30)


def test_looking_up_the_exit_attribute_of_a_lock_does_not_release_it(client, name):
    lock = client.lock(name, on_lost="raise")
    assert hasattr(lock, "__exit__")
    lock.__enter__()
    assert hasattr(lock, "__exit__")
    lock.__exit__(None, None, None)


async def test_lease_renewals_continue_after_an_interrupt_of_the_keep_alive_task(
    server, monkeypatch
):
    def interrupt():
        monkeypatch.undo()
        raise TimeLimitError

    async with AsyncClient(server.endpoint) as client, client.lease(60) as lease:
        await eventually(lambda: client._leases._task is not None, "the task that renews", 20)
        task = client._leases._task
        monkeypatch.setattr(client._leases._keeper, "wait_seconds", interrupt)
        lease.ttl = 0.9
        lease.keep_alive()
        with pytest.raises(TimeLimitError):
            await asyncio.wait_for(task, 20)
        await eventually(lambda: client._leases.renewed_until(lease.id) > 0, "a renewal", 20)
