"""A job that runs once a night, however many processes there are.

    python nightly.py & python nightly.py  # PYKVD_URL names a cluster

The first run is at the next 3:00. A run that fails, or loses its process or its lock, is repeated.
After downtime the job runs once. `pykvctl schedule status schedules/report` shows the last run.
"""

import logging
from datetime import datetime

import pykvd
from pykvd.client.txn import Condition, put


def make_report(night: datetime, held: Condition) -> None:
    report = f"the report of {night}"  # the work
    # A process that has lost the lock must not write, because another one runs the job.
    if db.txn().when(held).then(put(f"reports/{night.isoformat()}", report)).commit():
        logging.getLogger("nightly").info("the run of %s is done", night)


logging.basicConfig(level=logging.INFO)
with pykvd.connect(default="file:app.pykvd") as db:
    db.schedule("schedules/report", "0 3 * * *", make_report)
