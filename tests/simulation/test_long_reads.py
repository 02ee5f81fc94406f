"""Reads of several steps at a member whose store a snapshot replaces (seed 9970524)."""

import pytest

from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.script import Script

KEYS = [b"k%d" % each for each in range(8)]


def all_keys(**options):
    return rpc.RangeRequest(key=b"k", range_end=b"l", serializable=True, **options)


def in_txn(request):
    absent = rpc.Compare(key=KEYS[0], target="MOD", mod_revision=0)
    return rpc.TxnRequest(compare=[absent], failure=[rpc.RequestOp(request_range=request)])


@pytest.mark.parametrize(
    ("method", "read", "may_fail"),
    [
        (Method.RANGE, all_keys(), False),
        (Method.TXN, in_txn(all_keys()), False),
        (Method.RANGE_STREAM, all_keys(limit=1), False),
        (Method.RANGE_STREAM, rpc.RangeRequest(key=KEYS[0], serializable=True), False),
        pytest.param(Method.RANGE_STREAM, all_keys(), False, marks=pytest.mark.quick),
        (Method.RANGE, all_keys(revision=5), True),
        (Method.TXN, in_txn(all_keys(revision=5)), True),
    ],
    ids=["range", "txn", "stream", "one key", "begun stream", "old range", "old txn"],
)
@pytest.mark.parametrize("callers", [2, 8])
def test_a_read_outlives_a_snapshot(method, read, may_fail, callers):
    reads = read_during_a_snapshot(method, read, callers)
    assert {each.error for each in reads} <= {"", Failure.COMPACTED.text if may_fail else ""}


def read_during_a_snapshot(method, read, callers, head_start=0.0):
    """Leaving the script compares each answer with the model."""
    plan = {"snapshot_count": 5, "snapshot_catchup": 0, "spare_log_bytes": 0}
    with Script(page=1, step_seconds=0.01, pauses=0.5, patience=(30.0,), **plan) as script:
        leader, behind = script.leader, script.followers[0]
        for key in KEYS:
            script.put(behind, key)
        script.isolate(behind)
        script.compact(leader, max(script.put(leader, key) for key in 2 * KEYS))
        script.run(5.0)
        reads = []

        def waiting():
            return sum(each.returned > script.world.scheduler.now for each in reads)

        def keep_reading():
            reads.extend(script.ask(behind, method, read) for _ in range(callers - waiting()))
            return behind.installed_at

        if head_start:
            keep_reading()
            script.run(head_start)
        script.reconnect()
        script.until_exactly(keep_reading)
        assert behind.installed_at
        script.until(lambda: not waiting())
    return reads
