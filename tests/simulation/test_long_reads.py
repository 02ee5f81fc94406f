"""Reads of several steps at a member whose store a snapshot replaces (seed 9970524)."""

import pytest

from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.long_reads import KEYS, all_keys, read_during_a_snapshot
from tests.simulation.simulator.operation import Method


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
def test_a_long_read_during_a_snapshot_install_succeeds_or_fails_as_compacted(
    method, read, may_fail, callers
):
    reads = read_during_a_snapshot(method, read, callers)
    assert {each.error for each in reads} <= {"", Failure.COMPACTED.text if may_fail else ""}
