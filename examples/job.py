"""A job that one process runs at a time.

    python job.py & python job.py & python job.py

If the holder of the lock is killed, the next process gets it within a second. A process that
loses the lock ends with LeaseLost.
"""

import time

import pykvd
from pykvd.client import put

with pykvd.connect(default="file:app.pykvd") as db, db.lock("locks/job", ttl=10) as lock:
    run = int(db.get_text("runs", "0")) + 1
    print(f"run {run} begins", flush=True)
    time.sleep(0.5)  # the work
    # A process that was paused for longer than `ttl` has lost the lock, and must not write.
    if db.txn().when(lock.held()).then(put("runs", str(run))).commit():
        print(f"run {run} is done", flush=True)
