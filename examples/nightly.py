"""A job that runs once a night, however many workers there are.

    python nightly.py & python nightly.py  # they read the ETCDCTL_ variables

A run that fails, or loses its worker or its lock, is repeated. After downtime the job runs once.
"""

import logging
import time
from datetime import UTC, datetime, timedelta

import pykvd
from pykvd.client import errors, put

log = logging.getLogger("nightly")
CHECK_SECONDS = 60.0


def last_night() -> str:
    """The date of the latest 03:00 UTC."""
    return (datetime.now(UTC) - timedelta(hours=3)).date().isoformat()


def make_report(night: str) -> str:
    return f"the report of {night}"  # the work


def run_if_due(db: pykvd.Client) -> None:
    with db.lock("locks/nightly") as lock:
        night = last_night()
        # Not `==`: a worker whose clock is behind would run the night before again.
        if db.get_text("nightly/last-run", "") >= night:
            return
        writes = put(f"reports/{night}", make_report(night)), put("nightly/last-run", night)
        # A worker that has lost the lock must not write, because another one runs the job.
        if db.txn().when(lock.held()).then(*writes).commit():
            log.info("the run of %s is done", night)


def main() -> None:
    logging.basicConfig(level=logging.INFO)
    with pykvd.Client.from_env() as client:
        while True:
            try:
                run_if_due(client.namespace("/shop/"))
            except errors.PermanentlyUnavailable:
                raise
            except Exception:
                log.exception("trying again later")
            time.sleep(CHECK_SECONDS)


if __name__ == "__main__":
    main()
