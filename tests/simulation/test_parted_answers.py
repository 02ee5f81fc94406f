"""Runs in which every long Range is measured, and then written as a slow client takes it."""

import asyncio
from collections import Counter
from itertools import cycle

import pytest

from pykvd.api.v3 import answer_memory, long_reads, read_scheduler
from tests.simulation.long_reads import all_keys, read_during_a_snapshot
from tests.simulation.simulator import client
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.run import run_seed


@pytest.fixture
def endings(monkeypatch):
    """Counts how the answers end that have begun."""
    counts, pauses = Counter(), cycle((0.0, 0.01, 0.0, 0.5, 0.0, 0.0, 2.0))

    class PartedCall(ClientCall):
        _parts = None

        def begin_reply(self, size, writable):
            self._parts, self._size, self._writable = [], size, writable

        def send_parts(self, parts):
            self._parts += parts
            if any(parts):
                self.buffered += sum(map(len, parts))
                asyncio.get_running_loop().call_later(next(pauses), self._drain)

        def _drain(self):
            self.buffered = 0
            self._writable()

        def end_reply(self):
            message = b"".join(self._parts)
            assert len(message) == self._size
            counts["answered"] += 1
            self.reply(message)

        def fail(self, code, message):
            if self._parts is not None:
                counts[message] += 1
            self._answer(code, message, b"".join(self._parts or ()))

    monkeypatch.setattr(client, "ClientCall", PartedCall)
    monkeypatch.setattr(answer_memory, "AHEAD_BYTES", 0)
    monkeypatch.setattr(long_reads, "UNRESERVED_ANSWER_BYTES", 0)
    monkeypatch.setattr(read_scheduler, "SLICE_BYTES", 0)
    monkeypatch.setattr(read_scheduler, "PARTS_BYTES", 0)
    return counts


def test_range_responses_that_have_begun_are_completed_despite_a_snapshot_install(endings):
    read_during_a_snapshot(Method.RANGE, all_keys(), callers=4, head_start=1.0)
    assert endings.keys() == {"answered"}


def test_cluster_invariants_hold_when_long_ranges_are_sent_in_parts(endings):
    for seed in range(20):
        run_seed(seed)
    assert endings["answered"]
