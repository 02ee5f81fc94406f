"""A server that records every request as slow, and clients that keep it busy."""

import threading
from contextlib import contextmanager

EVERY_REQUEST = ("--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns")


@contextmanager
def busy(work):
    """Repeat the work for the time of the block."""
    over = threading.Event()

    def repeat():
        while not over.wait(0.005):
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
