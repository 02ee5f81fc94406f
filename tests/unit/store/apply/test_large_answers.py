"""Members may drop a large answer or keep it; their states stay equal."""

from contextlib import closing

import pytest

from pykvd.common.etcd.errors import RpcError
from pykvd.common.status import ANSWER_DROPPED
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply.applier import DROPPED
from pykvd.store.apply.commands import Command
from pykvd.store.mvcc import reads
from tests.unit.store.apply.envelopes import send
from tests.unit.store.apply.machine import Machine, decoded, delete_op, put_op, range_op, txn_op
from tests.unit.store.apply.states import tables

KEYS = [b"k%d" % number for number in range(10)]
#: With values of 400 000 bytes each of these answers is just below 4 MiB.
ANSWERING = {
    "a range": [range_op(b"k", b"l")],
    "single keys": [range_op(key) for key in KEYS],
    "previous values": [put_op(key, prev_kv=True) for key in KEYS],
    "a deleted range": [delete_op(b"k", b"l", prev_kv=True)],
    "deleted keys": [delete_op(key, prev_kv=True) for key in KEYS],
    "inner transactions": [txn_op([range_op(key)]) for key in KEYS],
}


def filled(size):
    machine = Machine()
    machine.apply(Command.LEVEL, LevelRequest(level=4, identity="1" * 32))
    for key in KEYS:
        machine.put(key, bytes(size))
    return closing(machine)


@pytest.mark.parametrize("size", [400_000, 600_000])
@pytest.mark.parametrize("kind", ANSWERING)
def test_a_member_with_no_waiting_client_drops_large_responses_but_has_the_same_state(kind, size):
    request = rpc.TxnRequest(success=[*ANSWERING[kind], put_op(b"last")])
    with filled(size) as asked, filled(size) as other:
        other.applier.hooks.may_keep_response = lambda _: False
        whole = send(asked, request)
        assert len(whole) > size * len(KEYS)
        is_small = size == 400_000
        assert send(other, request) == (whole if is_small else DROPPED)
        assert send(other, request) == (whole if is_small else ANSWER_DROPPED)
        assert tables(other) == tables(asked)
        assert other.get(b"last")


def test_a_transaction_reads_no_more_than_a_message_can_hold(monkeypatch):
    monkeypatch.setattr(reads, "RESPONSE_BYTES_MAX", 25_000)
    with filled(1000) as machine:

        def read(count):
            request = decoded(rpc.TxnRequest(success=[range_op(b"k", b"l")] * count))
            return sum(
                len(x) for each in reads.read_in_steps(machine.disk.store, request) for x in each
            )

        assert read(2) > 20_000
        with pytest.raises(RpcError, match="larger than max"):
            read(3)
