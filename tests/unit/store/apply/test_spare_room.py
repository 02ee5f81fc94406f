"""Claims and locks may go a little beyond full quotas, from level 5 on."""

import pytest

from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from tests.unit.store.apply.envelopes import (
    machine,  # noqa: F401
    restart,
    send,
)
from tests.unit.store.apply.machine import put_op, range_op
from tests.unit.store.apply.picks import FREE, rise
from tests.unit.store.apply.quotas import limit

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

NO_SPACE = Failure.NO_SPACE.text


def passed(machine, kind, size=0, **fields):
    """How many writes of a kind pass before one is refused."""
    for count in range(3000):
        number = machine.applier.store.revision
        ops = [put_op(b"c/%06d" % number, bytes(size), lease=0 if kind == "lasting" else 7)]
        request, pick = rpc.TxnRequest(success=ops), WriteRequest.NONE
        if kind == "claim":
            ops = [range_op(b"q/"), put_op(b"c/", bytes(size), lease=7)]
            request, pick = rpc.TxnRequest(compare=[FREE], success=ops), WriteRequest.BY_KEY
            machine.put(b"q/%06d" % number)
        answer = send(machine, request, machine.applier.receipts.count + 1, pick=pick, **fields)
        if answer == NO_SPACE:
            return count
    return None


@pytest.mark.parametrize("used", [10, 200], ids=["full", "lowered"])
def test_job_claims_and_locks_may_exceed_a_prefix_quotas_key_limit_by_a_bounded_reserve(
    machine, used
):
    rise(machine, 5)
    machine.grant(7)
    for number in range(used):
        machine.put(b"c/old/%d" % number)
    limit(machine, b"c/", max_keys=10)
    for kind, room in (("lasting", 64), ("claim", 1024), ("lock", 1024)):
        assert (passed(machine, kind), passed(machine, kind, spare_room=True)) == (0, room)
        restart(machine)
    machine.delete(b"c/old/0")
    assert passed(machine, "lock", spare_room=True) == 1


def test_job_claims_and_locks_may_exceed_a_prefix_quotas_byte_limit_by_a_bounded_reserve(machine):
    rise(machine, 5)
    machine.grant(7)
    limit(machine, b"c/", max_bytes=1)
    room = [passed(machine, kind, 8184, spare_room=True) for kind in ("lasting", "claim", "lock")]
    assert room == [8, 32, 32]


def test_a_full_prefix_quota_accepts_a_lock_key_alone_but_not_together_with_an_unleased_key(
    machine,
):
    rise(machine, 5)
    machine.grant(7)
    limit(machine, b"c/", max_keys=1)
    passed(machine, "lasting", spare_room=True)
    lock, lasting = put_op(b"c/lock", lease=7), put_op(b"c/lasting")
    assert send(machine, rpc.TxnRequest(success=[lock, lasting]), 100, spare_room=True) == NO_SPACE
    assert send(machine, rpc.TxnRequest(success=[lock]), 101, spare_room=True) != NO_SPACE


def test_refusing_a_write_entitled_to_the_quota_reserve_does_not_let_the_next_put_use_it(machine):
    rise(machine, 5)
    limit(machine, b"c/", max_bytes=1)
    large = rpc.TxnRequest(success=[put_op(b"c/large", bytes(100_000))])
    assert send(machine, large, spare_room=True) == NO_SPACE
    with pytest.raises(RpcError, match="space exceeded"):
        machine.txn(rpc.TxnRequest(success=[put_op(b"c/plain")]))
