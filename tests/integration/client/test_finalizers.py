"""No Python code runs where an object is freed: Python would discard an interrupt in that code."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from contextlib import contextmanager

import pytest

import pykvd
from pykvd.client import get, nested
from tests.harness import PYKVD, running, wait_until
from tests.integration.client.under_eventlet import EVENTLET, run


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as server:
        yield server


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint) as client:
        yield client


@contextmanager
def finalizers(*ignored):
    """The `__del__` methods and callbacks of weak references that this thread runs."""
    found = []
    # The standard library's own lists of threads and tasks.
    theirs = [threading._dangling, *vars(asyncio.tasks).values(), *ignored]

    def profile(frame, event, _):
        if event != "call" or "importlib" in frame.f_code.co_filename:
            return
        code, values = frame.f_code, frame.f_locals
        given = [values.get(name) for name in code.co_varnames[: code.co_argcount]]
        targets = [each() for each in given if isinstance(each, weakref.ref)]
        if code.co_name == "__del__":
            if type(given[0]).__module__.startswith("pykvd"):
                found.append(code.co_qualname)
        elif None in targets and not any(
            each is targets[-1] for each in theirs if each is not None
        ):
            found.append(f"{code.co_qualname} in {frame.f_back.f_code.co_qualname}")

    gc.collect()
    sys.setprofile(profile)
    try:
        yield found
        gc.collect()
    finally:
        sys.setprofile(None)


USES = [
    "db.txn().then(nested(db.txn().then(get(name)))).commit()",
    "db.lease(60).revoke()",
    "with db.lease(60): pass",
    "with db.lock(name): pass",
    "with db.election(name): next(db.election(name).observe())",
    "with db.double_barrier(name, 1): pass",
    "with db.register(name): pass",
    "db.queue(name).put('job')\nwith db.queue(name).claim(): pass",
    "with db.watch(name): pass",
    "next(db.watch(name, start_revision=db.put(name, '').revision))",
    "with db.mirror(name): pass",
    "len(db.mirror(name))",
    "list(db.maintenance.snapshot())",
    "with pykvd.serve() as server, server.client() as own: own.get(name)",
    "with pykvd.open(path) as own, own.lock(name): own.get(name)\nown.wait_stopped()",
]


@pytest.mark.parametrize("use", USES)
def test_garbage_collecting_properly_used_client_objects_runs_no_python_finalizer(
    client, name, tmp_path, use
):
    names = {"pykvd": pykvd, "get": get, "nested": nested}
    names |= {"db": client, "name": name, "path": tmp_path / "db"}
    with finalizers() as found:
        exec(use, names)
        names.clear()
    assert found == []


async def test_used_asyncio_locks_leases_and_watches_have_no_finalizer(server, name):
    async def hold(lock):
        async with lock:
            pass

    async with pykvd.AsyncClient(server.endpoint) as db:
        lock = db.lock(name)
        with finalizers(asyncio.get_running_loop()._asyncgens) as found:
            await asyncio.create_task(hold(lock))
            await (await db.lease(60)).revoke()
            await anext(db.watch(name, start_revision=(await db.put(name, "")).revision))
    assert found == []


def test_a_lock_shared_by_threads_frees_the_state_of_threads_that_have_ended(client, name):
    def hold():
        with lock:
            uses.append(weakref.ref(lock._acquisitions.current()))

    lock, uses = client.lock(name), []
    (thread := threading.Thread(target=hold)).start()
    thread.join()
    del thread
    wait_until(lambda: hold() or uses[0]() is None, "the end of its acquisition")


def test_garbage_collecting_many_open_watches_starts_only_one_cleanup_thread(
    client, name, monkeypatch
):
    starts = []
    with monkeypatch.context() as patch:
        patch.setattr("_thread.start_new_thread", lambda work, _: starts.append(work))
        watches = [client.watch(name) for _ in range(20)]
    sources = [each._watcher for each in watches]
    del watches[1:]
    (work,) = starts
    work()
    assert [each.closed for each in sources] == [False] + [True] * 19


def test_a_watch_left_open_at_interpreter_exit_starts_no_cleanup_thread(server):
    program = "import _thread, sys, pykvd; db = pykvd.Client(sys.argv[1]); db.get('k'); "
    program += "_thread.start_new_thread = print; watch = db.watch('k'); sys.db = db"
    command = [sys.executable, "-c", program, server.endpoint]
    done = subprocess.run(command, capture_output=True, timeout=60, check=True)
    assert done.stdout + done.stderr == b""


CONNECT = "import os, sys, time, pykvd; db = pykvd.Client(sys.argv[1]); kept = db.watch('k')\n"
FORK = "if child := os.fork(): os._exit(bool(os.waitpid(child, 0)[1]))\n"
GEVENT = "from gevent import monkey; monkey.patch_all()\n"
DROP = """
watches, deadline = [db.watch("k"), db.watch("k")], time.monotonic() + 60
while watches:
    source = watches.pop()._watcher
    while not source.closed:
        assert time.monotonic() < deadline
        time.sleep(0.01)
db.close()
"""


@pytest.mark.parametrize(
    "start",
    [CONNECT + FORK, GEVENT + CONNECT, EVENTLET + CONNECT],
    ids=["fork", "gevent", "eventlet"],
)
def test_garbage_collected_watches_are_closed_in_a_forked_child_and_under_greenlets(server, start):
    run(start + DROP, server.endpoint)
