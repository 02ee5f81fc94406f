"""A queue worker that outlasts outages and a full store, stops at SIGTERM, and records failures.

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


def record(db: pykvd.Client, key: bytes, outcome: str) -> bool:
    """Write a job's outcome, and wait for the store if need be. False after SIGTERM."""
    while True:
        try:
            db.put(key, outcome, ttl=timedelta(days=30))  # a job may run twice: this does no harm
        except errors.PermanentlyUnavailable:
            raise
        except (errors.NoSpace, errors.Unavailable) as error:
            log.warning("waiting for the store: %s", error)
            if stopping.is_set():
                return False
            time.sleep(1)
        else:
            return True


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
            if record(db, b"errors/" + claim.key, repr(error)):
                raise JobError from error
            claim.give_back()
        else:
            if not record(db, b"results/" + claim.key, "done"):
                claim.give_back()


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
        except (errors.NoSpace, errors.Unavailable) as error:
            log.warning("waiting for the store: %s", error)
            time.sleep(1)
        except TimeoutError:
            pass  # no job has come
