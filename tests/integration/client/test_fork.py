"""A child process connects anew, and leaves alone what belongs to its parent."""

import importlib.util
import subprocess
import sys
import textwrap

import pytest

PROGRAM = """
import asyncio, os, sys, warnings
from pykvd.client import AsyncClient, Client

# Python 3.12 warns of forks with threads, which is what is tested.
warnings.filterwarnings("ignore", ".*multi-threaded.*")
endpoint, name = sys.argv[1:]

def in_child(work):
    if not (child := os.fork()):
        try:
            work()
        except BaseException:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def refused(call):
    try:
        call()
    except RuntimeError as error:
        return "fork" in str(error)
"""


@pytest.fixture
def run(server, name):
    def run(text):
        command = [sys.executable, "-W", "error", "-c", PROGRAM + textwrap.dedent(text)]
        done = subprocess.run(
            [*command, server.endpoint, name], check=False, capture_output=True, text=True
        )
        assert (done.returncode, done.stderr) == (0, "")

    return run


def test_a_forked_child_can_use_the_parents_client_and_unstarted_recipes(run):
    run("""
        with Client(endpoint) as client:
            view, lock, status = client.namespace(name), client.lock(name), client.maintenance

            def work():
                with lock, view.watch("k") as watch, client.lease(10):
                    view.put("k", "child")
                    assert watch.get(30).value == b"child"
                assert status.status().version
                client.close()

            in_child(work)  # before the parent has connected
            assert view.get_text("k") == "child"
            in_child(work)
            assert view.get("k").version == 2
    """)


def test_a_forked_child_neither_holds_nor_ends_the_parents_locks_leases_and_watches(run):
    run("""
        with Client(endpoint) as client:
            lock, lease, election = client.lock(name + "l"), client.lease(60), client.election(name)
            watch, registration = client.watch(name + "k"), client.register(name + "r")
            with lock, lease, election, watch, registration:

                def work():
                    assert not (lock.locked or lease.alive or election.leading)
                    assert not registration.registered
                    assert not client.txn().when(lock.held()).commit()
                    assert all(map(refused, (lease.revoke, lease.keep_alive, watch.get)))
                    for each in (lock, lease, election, watch, registration):
                        each.__exit__(None, None, None)
                    assert not lock.acquire(blocking=False)
                    client.close()

                in_child(work)
                assert client.txn().when(lock.held(), election.held()).commit()
                assert lease.info().ttl > 0 and client.get(name + "r")
                client.put(name + "k", "after")
                assert watch.get(30).value == b"after"
    """)


def test_a_prefix_mirror_keeps_updating_in_both_parent_and_forked_child(run):
    run("""
        with Client(endpoint) as client, client.mirror(name) as mirror:

            def work():
                mirror.wait(client.put(name + "k", "child"), timeout=30)
                assert mirror["k"] == b"child"
                mirror.close()

            in_child(work)
            mirror.wait(client.put(name + "k", "parent"), timeout=30)
            assert mirror["k"] == b"parent"
    """)


def test_a_daemon_keeps_its_files_and_its_mirror_follows_without_a_wait(run, tmp_path):
    run(f"""
        import gc, time
        client = Client(endpoint, timeout=60)
        mirror = client.mirror(name)

        def sockets():
            links = [os.path.realpath(each) for each in os.scandir("/proc/self/fd")]
            return {{each.partition("socket:")[2] for each in links}} - {{""}}

        began = time.monotonic()
        if not (child := os.fork()):
            inherited = sockets()
            time.sleep(0.1)  # a mirror that connected at once would have done so by now
            assert sockets() <= inherited or time.monotonic() - began > 2
            os.closerange(3, 1024)
            files = [open("{tmp_path}/%d" % number, "w") for number in range(12)]
            client.put(name + "k", "child")
            until = time.monotonic() + 60
            while "k" not in mirror and time.monotonic() < until:
                time.sleep(0.05)
            client.close()
            gc.collect()
            for file in files:
                file.write(mirror["k"].decode())
                file.close()
            sys.exit()
        assert os.waitpid(child, 0)[1] == 0
        client.close()
    """)
    assert [each.read_text() for each in tmp_path.iterdir()] == ["child"] * 12


def test_async_client_inherited_by_a_forked_child_reconnects_on_the_childs_event_loop(run):
    run("""
        async def use(value):
            async with client.lock(name):
                await client.put(name, value)

        async def child():
            await use("child")
            await client.close()

        client = AsyncClient(endpoint)
        with asyncio.Runner() as runner:
            runner.run(use("parent"))
            in_child(lambda: asyncio.run(child()))
            assert runner.run(client.get_text(name)) == "child"
            runner.run(client.close())
    """)


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.skipif(not importlib.util.find_spec("gevent"), reason="gevent is not installed")
@pytest.mark.parametrize("connected", [False, True], ids=["at once", "connected"])
def test_a_forked_child_can_apply_gevent_patches_while_mirrors_are_running(run, connected):
    """As `gunicorn --preload -k gevent` does."""
    run(f"""
        import signal
        with Client(endpoint) as client, client.mirror(name) as one, client.mirror(name) as two:

            def job(number):
                with client.lock(name + "lock", timeout=40):
                    written = client.put(name + "k", str(number))
                    for mirror in (one, two):
                        mirror.wait(written, timeout=40)
                        assert int(mirror["k"]) == number

            def work():
                signal.alarm(50)
                if {connected}:
                    job(0)
                import gevent.monkey
                gevent.monkey.patch_all()
                gevent.joinall([gevent.spawn(job, n) for n in range(12)], raise_error=True)
                client.close()

            in_child(work)
    """)


@pytest.mark.in_ci("pykvd-*")
def test_a_lock_is_released_while_python_exits(run, client, name):
    run("""
        import atexit
        client = Client(endpoint)
        atexit.register(client.close)
        lock = client.lock(name)
        lock.acquire()
        atexit.register(lock.release)
    """)
    assert client.count(name, prefix=True) == 0
