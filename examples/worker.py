"""A queue worker that outlasts outages and a full store, and stops at SIGTERM.

python worker.py & python worker.py                      # any number; PYKVD_URL names a cluster
pykvctl --endpoints app.pykvd put queues/print/flyer 20  # a job of 20 pages
pykvctl --endpoints app.pykvd queue failed queues/print  # why jobs have failed
"""

import logging
import signal
import threading
import time

import pykvd
from pykvd.client import Job


def print_pages(job: Job) -> None:
    logging.getLogger("worker").info("attempt %d at %s", job.attempt, job.key)
    for _ in range(int(job.value)):
        time.sleep(0.1)  # the work
    db.put(b"results/" + job.key, "done", ttl=30 * 86_400)  # harmless if a job runs twice


logging.basicConfig(level=logging.INFO)
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with pykvd.connect(default="file:app.pykvd") as db:
    db.queue("queues/print").work(print_pages, attempts=3, job_timeout=600, stop=stop)
