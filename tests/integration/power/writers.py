"""Clients whose writes can be checked at any step, without the history that compactions remove.

A writer sends numbered transactions. The version of the key with its name counts them, which makes
them safe to repeat, and that number alone tells what its other keys must be.
"""

import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

from pykvd.pb import rpc_pb2
from tests.harness import Failure, wait_until
from tests.harness.methods import TXN
from tests.integration.power.cluster import RecordedCluster
from tests.integration.power.journal import Op

BACKGROUND = ("w1", "w2", "w3", "w4")
#: The writer whose values fill log segments.
LARGE = "wlarge"
ALL_KEYS = rpc_pb2.RangeRequest(key=b"w", range_end=b"x")
SLOTS = 12
#: Within a sector, near half a page and a page, and several pages.
SIZES = (9, 200, 200, 1990, 4070, 20_000)
PAUSE_S = 0.04


def _key(writer: str, number: int) -> bytes:
    return f"{writer}/{number % SLOTS}".encode()


def _value(writer: str, number: int) -> bytes:
    rng = Random(f"{writer} {number}")
    return rng.randbytes(900_000 if writer == LARGE else rng.choice(SIZES))


def _transaction(writer: str, number: int) -> rpc_pb2.TxnRequest:
    return rpc_pb2.TxnRequest(
        compare=[{"key": writer.encode(), "target": "VERSION", "version": number - 1}],
        success=[
            {"request_put": {"key": writer.encode()}},
            {"request_put": {"key": _key(writer, number), "value": _value(writer, number)}},
            {"request_delete_range": {"key": _key(writer, number + 1)}},
        ],
    )


def pairs_after(writer: str, count: int) -> dict[bytes, bytes]:
    """The keys below "writer/" after so many of its transactions."""
    numbers = range(1, count + 1)[-(SLOTS - 1) :]
    return {_key(writer, number): _value(writer, number) for number in numbers}


class Writers:
    def __init__(self, cluster: RecordedCluster) -> None:
        self._cluster = cluster
        self._counts = Counter(dict.fromkeys((*BACKGROUND, LARGE), 0))

    def write(self, writer: str, count: int) -> None:
        """Send transactions through the first member."""
        for _ in range(count):
            request = _transaction(writer, self._counts[writer] + 1)
            self._acknowledged(writer, self._cluster.call(self._cluster["n1"], TXN, request))

    @contextmanager
    def in_background(self) -> Iterator[None]:
        """Meanwhile threads write through all members."""
        stopped = threading.Event()
        with ThreadPoolExecutor(len(BACKGROUND)) as pool:
            threads = [pool.submit(self._write_until, stopped, writer) for writer in BACKGROUND]
            try:
                yield
            finally:
                stopped.set()
        for thread in threads:
            thread.result()

    def wait(self, count: int) -> None:
        """Wait until so many more writes are acknowledged."""
        goal = self._counts.total() + count
        wait_until(lambda: self._counts.total() >= goal, f"{count} writes", pause=PAUSE_S)

    def _write_until(self, stopped: threading.Event, writer: str) -> None:
        rng = Random(writer)
        while not stopped.wait(PAUSE_S):
            member = rng.choice(list(self._cluster))
            reply = member.ask(TXN, _transaction(writer, self._counts[writer] + 1))
            if not isinstance(reply, Failure):
                self._acknowledged(writer, reply)

    def _acknowledged(self, writer: str, reply: rpc_pb2.TxnResponse) -> None:
        # If the comparison failed, an earlier attempt without an answer has taken effect.
        self._cluster.journal.note(Op.ACKNOWLEDGE, writer, reply.header.revision)
        self._counts[writer] += 1
