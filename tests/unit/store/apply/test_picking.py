"""A member picks the item that a sort would give, whatever it has cached."""

import random

import pytest

from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply import picking
from tests.unit.store.apply import test_identified
from tests.unit.store.apply.machine import decoded, delete_op, put_op, range_op
from tests.unit.store.apply.test_identified import restart, send

machine = test_identified.machine
FREE = rpc.Compare(key=b"c/", target=rpc.Compare.CREATE, create_revision=0)
CLAIM = rpc.TxnRequest(compare=[FREE], success=[range_op(b"q/"), put_op(b"c/")])


@pytest.mark.parametrize("order", [WriteRequest.BY_KEY, WriteRequest.BY_MOD_REVISION])
@pytest.mark.parametrize(("keys", "size"), [(1, 9999), (4, 9999), (4, 600), (99, 9999)])
def test_it_picks_what_a_sort_gives(machine, monkeypatch, order, keys, size):
    monkeypatch.setattr(picking, "HEAD_KEYS", keys)
    monkeypatch.setattr(picking, "HEADS_BYTES", size)
    rng, items, claims = random.Random(keys), {}, set()
    for step in range(1, 600):
        if step == 300:
            restart(machine)
        machine.applier.store.step = rng.choice([2, 1000])
        names = [b"%d" % number for number in rng.sample(range(20), 3)]
        match rng.randrange(5):
            case 0:
                machine.txn(rpc.TxnRequest(success=[put_op(b"q/" + name) for name in names]))
                items |= dict.fromkeys(names, 0 if order == WriteRequest.BY_KEY else step)
            case 1:
                machine.delete(b"q/" + names[0])
                items.pop(names[0], None)
            case 2:
                machine.txn(rpc.TxnRequest(success=[delete_op(b"c/" + name) for name in names]))
                claims -= set(names)
            case _:
                free = sorted(items.keys() - claims, key=lambda name: (items[name], name))
                answer = send(machine, CLAIM, step, pick=order)
                assert send(machine, CLAIM, step, pick=order) == answer
                responses = rpc.TxnResponse.FromString(answer).responses
                assert len(responses) == (0, 2, 3)[min(len(free), 2)]
                assert not free or responses[0].response_range.kvs[0].key == b"q/" + free[0]
                claims.update(free[:1])


def test_a_backlog_is_read_in_steps_and_not_for_each_item(machine):
    for number in range(500):
        machine.put(b"q/%d" % number)
    machine.applier.store.step = 10
    steps = []
    for number in range(20):
        work = machine.applier.picker.pick(decoded(CLAIM), WriteRequest.BY_MOD_REVISION)
        steps.append(len(list(work)))
        machine.delete(b"q/%d" % number)
    assert steps == [49] + [0] * 19


def test_an_empty_queue_leaves_no_lease(machine):
    send(machine, CLAIM, leases=[7], pick=WriteRequest.BY_KEY)
    assert (machine.applier.store.revision, machine.applier.lessor.leases) == (1, {})


@pytest.mark.parametrize(("max_bytes", "is_refused"), [(0, False), (6, True), (7, False)])
def test_the_limit_in_the_envelope_holds_for_the_completed_puts(machine, max_bytes, is_refused):
    """Entries of earlier levels have none."""
    machine.put(b"q/name")
    answer = send(machine, CLAIM, leases=[7], pick=WriteRequest.BY_KEY, max_bytes=max_bytes)
    assert (answer == "etcdserver: request is too large") == is_refused
    assert machine.applier.store.revision == (2 if is_refused else 3)
    assert not machine.applier.lessor.leases
