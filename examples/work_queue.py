"""A queue whose worker dies.

    python work_queue.py

The first worker is killed in the middle of a job. The second does the others, and gets that one
when the claim has ended. After a third death or exception the job would be a dead letter.
"""

import multiprocessing
import os
import signal
from contextlib import suppress

import pykvd


def work(name: str, dies_at: bytes | None) -> None:
    """Take jobs until none is left."""
    with pykvd.connect(default="file:app.pykvd") as db:
        queue = db.queue("queues/mails")
        while (counts := queue.counts()).waiting or counts.claimed or counts.delayed:
            # With a timeout: the last job may become a dead letter, or be done by another worker.
            claim = queue.claim(timeout=2, ttl=5, attempts=3, retry_delay=10)
            with suppress(TimeoutError), claim as mail:
                if mail == dies_at:
                    os.kill(os.getpid(), signal.SIGKILL)
                print(f"{name} sent {mail.decode()}", flush=True)


if __name__ == "__main__":
    with pykvd.connect(default="file:app.pykvd") as db:
        for mail in ("welcome", "invoice", "reminder"):
            db.queue("queues/mails").put(mail)
    for arguments in (("first", b"invoice"), ("second", None)):
        worker = multiprocessing.Process(target=work, args=arguments)
        worker.start()
        worker.join()
    with pykvd.connect(default="file:app.pykvd") as db:
        for failed in db.queue("queues/mails").failed():
            print(f"could not send {failed.value.decode()}")
