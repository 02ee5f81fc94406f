"""A disk that stands still, and the calls that must go on meanwhile."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pykvd
from tests.harness import wait_until


def outlast(path, stalled):
    with pykvd.open(path, timeout=60) as db, ThreadPoolExecutor() as pool:
        renewed, new = db.lease(600), db.lease(6000)
        renewed.refresh()
        db.put("k", "v")
        with stalled():
            waiting = [pool.submit(new.refresh), pool.submit(db.put, "large", bytes(1 << 20))]
            end = time.monotonic() + 2  # so that the periodic work comes too

            def has_served():
                assert db.get("k", serializable=True, timeout=20)
                assert renewed.refresh(timeout=20)
                return time.monotonic() > end

            wait_until(has_served, "the end of the stall", pause=0.1)
            # A kill would forget this renewal, so it must not be promised yet.
            assert not waiting[0].done()
        assert all(each.result() for each in waiting)
    db.wait_stopped()


@contextmanager
def frozen(disk):
    assert os.path.ismount(disk)
    subprocess.run(["fsfreeze", "-f", disk], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "-u", disk], check=True)
