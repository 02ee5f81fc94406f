"""Under gevent and eventlet, a lock that is held long is renewed and watched."""

import pytest

from tests.harness import PYKVD
from tests.integration.client.under_eventlet import EVENTLET, run

PATCHES = {"gevent": "import gevent.monkey; gevent.monkey.patch_all()\n", "eventlet": EVENTLET}
IMPORT = """
import sys, time, pykvd
pykvd.Client
def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)
"""
TAKE = """
db = pykvd.Client(sys.argv[1], timeout=40)
with db.lock(sys.argv[2]):
    pass
lock = db.lock(sys.argv[2], ttl=6)
lock.acquire()
"""
HOLD = """
wait_until(lambda: db._leases.renewed_until(lock.lease.id) > 0)
assert lock.locked
db.delete(lock.key)
wait_until(lambda: not lock.locked)
# greenlet can crash if an OS thread that waits in gevent wakes while Python exits.
db.close()
"""


@pytest.fixture(scope="module")
def kind():
    return PYKVD


@pytest.mark.parametrize("patch", PATCHES)
@pytest.mark.parametrize("taken", ["after the patch", "just before the patch"])
def test_a_lock_is_renewed_and_its_deletion_is_noticed(server, name, patch, taken):
    quiet = "import logging; logging.disable()\n"
    steps = [PATCHES[patch], TAKE] if taken == "after the patch" else [TAKE, PATCHES[patch]]
    # Python complains at the end of a thread that was started before eventlet's patch.
    quiet += "sys.unraisablehook = id\n"
    run(IMPORT + quiet + "".join(steps) + HOLD, server.endpoint, name)


def test_a_lock_is_renewed_if_its_thread_starts_while_gevent_is_patching(server, name):
    # `patch_all` patches threads first, and a busy machine takes a while for the other modules.
    slow_patch = """
import logging, gevent.monkey
logging.disable()
lock.release()
lock.acquire()
gevent.monkey.patch_thread()
wait_until(lambda: not db._runner._timers[False]._calls)
gevent.monkey.patch_all()
"""
    run(IMPORT + TAKE + slow_patch + HOLD, server.endpoint, name)
