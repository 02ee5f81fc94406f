"""A queue worker that runs four jobs at once, outlasts outages, and stops at SIGTERM.

python worker.py & python worker.py                      # any number; PYKVD_URL names a cluster
pykvctl --endpoints app.pykvd queue put queues/print 20  # a job of 20 pages
pykvctl --endpoints app.pykvd queue show queues/print    # what the workers are doing
pykvctl --endpoints app.pykvd queue failed queues/print  # why jobs have failed
"""

import logging
import os
import signal
import sys
import threading
import time

import pykvd
from pykvd.client import Job


def print_pages(job: Job) -> str:
    logging.getLogger("worker").info("attempt %d at %s", job.attempt, job.key.decode())
    for _ in range(int(job.value)):
        time.sleep(0.1)  # the work
    return "done"  # for queue.result(key)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    if sys.platform != "win32":
        # A job's forked children must die at SIGTERM, or a multiprocessing.Pool never ends.
        os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    with pykvd.connect(default="file:app.pykvd") as db:
        db.queue("queues/print").work(
            print_pages, concurrency=4, attempts=3, job_timeout=600, result_ttl=86_400, stop=stop
        )
