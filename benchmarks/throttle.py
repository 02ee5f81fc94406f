"""Limits the CPU time of servers as a container's quota does, without needing a cgroup."""

import signal
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from benchmarks.servers import Server

#: Linux's default period of a CPU quota.
_PERIOD_SECONDS = 0.1
_POLL_SECONDS = 0.005


@contextmanager
def throttled(servers: Sequence[Server], cores: float) -> Iterator[None]:
    """Stop each server for the rest of a period once it has used its share of `cores`.

    What it uses between two polls beyond its share is taken from the next periods.
    """
    over = threading.Event()
    threads = [threading.Thread(target=_limit, args=(each, cores, over)) for each in servers]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        over.set()
        for thread in threads:
            thread.join()


def _limit(server: Server, cores: float, over: threading.Event) -> None:
    with suppress(OSError):  # the server has ended, which `Server.check` reports
        allowed = server.cpu_seconds()
        while not over.is_set():
            end = time.monotonic() + _PERIOD_SECONDS
            allowed = min(allowed, server.cpu_seconds()) + cores * _PERIOD_SECONDS
            while time.monotonic() < end and (left := allowed - server.cpu_seconds()) > 0:
                time.sleep(max(_POLL_SECONDS, left / 2))
            if (rest := end - time.monotonic()) > 0:
                server.signal(signal.SIGSTOP)
                try:
                    time.sleep(rest)
                finally:
                    server.signal(signal.SIGCONT)
