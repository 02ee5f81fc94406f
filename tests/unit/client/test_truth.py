"""Conditions and transactions that a program tests by `if` instead of sending them."""

import pytest

import pykvd
from pykvd.client import txn
from pykvd.pb import rpc_pb2 as rpc


def test_using_a_txn_condition_or_uncommitted_txn_as_a_bool_raises():
    with pykvd.serve(port=None) as server, server.client() as client:
        traps = [
            (client.lock("job").held(), "lock.locked"),
            (client.election("job").held(), "election.leading"),
            (txn.version("k") == 1, "when"),
            (client.txn().then(txn.put("k", "v")), "commit"),
        ]
        for trap, advice in traps:
            with pytest.raises(TypeError, match=advice):
                bool(trap)
        assert client.get("k") is None


def test_a_txn_condition_can_be_passed_as_a_protobuf_compare_message():
    assert rpc.TxnRequest(compare=[txn.version("k") == 1]).compare[0].version == 1


def test_joining_txn_conditions_with_pythons_and_operator_says_to_use_commas():
    with pytest.raises(TypeError, match="commas"):
        txn.Draft().when(txn.version("a") == 1 and txn.version("b") == 1)
