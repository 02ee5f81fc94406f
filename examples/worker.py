"""A queue worker that outlasts outages, stops at SIGTERM, and records why a job failed.

python worker.py                         # any number; they read the ETCDCTL_ variables
pykvctl put /shop/queues/print/flyer 20  # a job of 20 pages
pykvctl get --prefix /shop/errors/
"""

import logging
import signal
import threading
import time
from datetime import timedelta

import pykvd
from pykvd.client import errors

log = logging.getLogger("worker")
stopping = threading.Event()


class JobError(Exception):
    """The work has failed, and not the store."""


def do_one_job(db: pykvd.Client) -> None:
    # The timeout lets an idle worker notice SIGTERM.
    claim = db.queue("queues/print").claim(
        timeout=3, ttl=10, attempts=3, retry_delay=10, on_lost="ignore", on_rewrite="deliver"
    )
    with claim as pages:
        log.info("attempt %d at %s", claim.attempt, claim.key)
        try:
            for _ in range(int(pages)):
                if stopping.is_set():
                    claim.give_back()  # unlike an exception, this uses up no attempt
                    return
                time.sleep(0.1)  # a step of the work
        except Exception as error:
            db.put(b"errors/" + claim.key, repr(error), ttl=timedelta(days=30))
            raise JobError from error
        db.put(b"results/" + claim.key, "done")  # a job may run twice, so this must do no harm


logging.basicConfig(level=logging.INFO)
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
with pykvd.Client.from_env() as client:
    while not stopping.is_set():
        try:
            do_one_job(client.namespace("/shop/"))
        except JobError:
            log.exception("a job has failed")
        except errors.PermanentlyUnavailable:
            raise
        except errors.Unavailable as error:
            log.warning("waiting for the store: %s", error)
            time.sleep(1)
        except TimeoutError:
            pass  # no job has come
