"""A queue worker that outlasts outages and a full store, stops at SIGTERM, and records failures."""

import logging
import signal
import threading
import time

from pykvd.client import Claim, Client, errors

log = logging.getLogger("worker")
stopping = threading.Event()


def record(db: Client, claim: Claim, folder: bytes, outcome: str) -> None:
    while True:
        try:
            db.put(folder + claim.key, outcome, ttl=30 * 86_400)  # harmless if a job runs twice
            return
        except errors.NoSpace as error:  # keep the claim, and retry only the write
            log.warning("waiting for the store: %s", error)
        if stopping.is_set():
            claim.give_back()
            return
        time.sleep(1)


def do_one_job(db: Client) -> None:
    claim = db.queue("queues/print").claim(
        timeout=3, ttl=10, attempts=3, retry_delay=10, on_lost="ignore", on_rewrite="deliver"
    )
    with claim as pages:  # to add a job of 20 pages: pykvctl put /shop/queues/print/flyer 20
        log.info("attempt %d at %s", claim.attempt, claim.key)
        try:
            for _ in range(int(pages)):
                if stopping.is_set():
                    claim.give_back()  # unlike an exception, this uses up no attempt
                    return
                time.sleep(0.1)  # a step of the work
        except Exception as error:
            record(db, claim, b"errors/", repr(error))
            raise RuntimeError("the work has failed, and not the store") from error
        record(db, claim, b"results/", "done")


logging.basicConfig(level=logging.INFO)
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
with Client.from_env() as client:  # run any number of workers; they read the ETCDCTL_ variables
    while not stopping.is_set():
        try:
            do_one_job(client.namespace("/shop/"))
        except RuntimeError:
            log.exception("a job has failed")
        except errors.PermanentlyUnavailable:
            raise
        except (errors.NoSpace, errors.Unavailable) as error:
            log.warning("waiting for the store: %s", error)
            time.sleep(1)
        except TimeoutError:
            pass  # no job has come; the timeout lets an idle worker notice SIGTERM
