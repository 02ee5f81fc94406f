"""Claims and locks may go a little beyond full quotas, from level 5 on."""

import pytest

from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import Command
from tests.unit.store.apply import test_identified
from tests.unit.store.apply.machine import put_op, range_op
from tests.unit.store.apply.test_identified import restart, send
from tests.unit.store.apply.test_picking import FREE, rise
from tests.unit.store.apply.test_quotas import limit

machine = test_identified.machine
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
def test_each_kind_has_its_bound_of_keys_and_leaves_room_for_the_next(machine, used):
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


def test_bytes_are_bounded_too(machine):
    rise(machine, 5)
    machine.grant(7)
    limit(machine, b"c/", max_bytes=1)
    room = [passed(machine, kind, 8184, spare_room=True) for kind in ("lasting", "claim", "lock")]
    assert room == [8, 32, 32]


@pytest.mark.parametrize("level", [4, 5])
@pytest.mark.parametrize("full", ["prefix", "store"])
def test_only_a_write_that_asks_passes_and_only_from_level_5_on(machine, level, full):
    rise(machine, level)
    machine.put(b"c/old")
    if full == "prefix":
        limit(machine, b"c/", max_keys=1)
    else:
        machine.apply(Command.ALARM, rpc.AlarmRequest(action="ACTIVATE", alarm="NOSPACE"))
    request = rpc.TxnRequest(success=[put_op(b"c/lock", lease=7)])
    assert send(machine, request, 1, leases=[7]) == NO_SPACE
    assert (send(machine, request, 2, leases=[7], spare_room=True) == NO_SPACE) == (level == 4)
    with pytest.raises(RpcError, match="space exceeded"):
        machine.txn(rpc.TxnRequest(success=[put_op(b"c/plain")]))
