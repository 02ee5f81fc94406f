"""A queue whose worker dies.

    python work_queue.py

The first worker is killed in the middle of an item. The second does the others, and gets that one
when the claim has ended. After a third death or exception the item would be set aside.
"""

import multiprocessing
import os
import signal
from contextlib import suppress

import pykvd


def work(name: str, dies_at: bytes | None) -> None:
    """Take items until none is left."""
    with pykvd.connect(default="file:app.pykvd") as db:
        while db.count("queues/mails/", prefix=True):
            # With a timeout: the last item may be set aside, or done by another worker.
            claim = db.queue("queues/mails").claim(
                timeout=2, ttl=5, attempts=3, retry_delay=10, on_rewrite="deliver"
            )
            with suppress(TimeoutError), claim as item:
                if item == dies_at:
                    os.kill(os.getpid(), signal.SIGKILL)
                print(f"{name} sent {item.decode()}", flush=True)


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
