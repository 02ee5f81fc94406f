"""A member replays the picks of old logs as the releases that wrote them did."""

import random

import pytest

from pykvd.common.status import HOLDER_IN_QUEUE
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.commands import Command
from tests.unit.store.apply.envelopes import (
    machine,  # noqa: F401
    restart,
    send,
)
from tests.unit.store.apply.machine import delete_op, put_op, range_op
from tests.unit.store.apply.picks import CLAIM, FREE, picked, rise

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

ORDERS = [WriteRequest.BY_KEY, WriteRequest.BY_MOD_REVISION]


@pytest.mark.parametrize("order", ORDERS)
def test_a_pick_takes_the_first_unclaimed_job(machine, order):
    """From level 5 on, only a claim with a lease hides its item."""
    rng, items, claims = random.Random(1), {}, {}
    machine.grant(7)
    for step in range(1, 600):
        if step == 200:
            rise(machine, 5)
        if step == 400:
            restart(machine)
        machine.applier.store.step = rng.choice([2, 1000])
        names = [b"%d" % number for number in rng.sample(range(20), 3)]
        lease = rng.choice([0, 7, 7])
        match rng.randrange(9):
            case 0 | 1:
                machine.txn(rpc.TxnRequest(success=[put_op(b"q/" + name) for name in names]))
                items |= dict.fromkeys(names, 0 if order == WriteRequest.BY_KEY else step)
            case 2:
                machine.delete(b"q/" + names[0])
                items.pop(names[0], None)
            case 3:
                machine.delete(b"c/" + names[0], b"c0")
                claims = {name: each for name, each in claims.items() if name < names[0]}
            case 4:
                machine.put(b"c/" + names[0], lease=lease)
                claims[names[0]] = lease
            case 5 if not lease:
                machine.apply(Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=7))
                machine.grant(7)
                claims = {name: each for name, each in claims.items() if not each}
            case _:
                taken = {name for name, each in claims.items() if each or step < 200}
                free = sorted(items.keys() - taken, key=lambda name: (items[name], name))
                ops = [range_op(b"q/"), put_op(b"c/", lease=lease)]
                claim = rpc.TxnRequest(compare=[FREE], success=ops)
                answer = send(machine, claim, step, pick=order)
                assert send(machine, claim, step, pick=order) == answer
                responses = rpc.TxnResponse.FromString(answer).responses
                assert len(responses) == (0, 2, 3)[min(len(free), 2)]
                assert not free or responses[0].response_range.kvs[0].key == b"q/" + free[0]
                claims |= dict.fromkeys(free[:1], lease)


@pytest.mark.parametrize("order", ORDERS)
def test_from_level_6_a_pick_follows_claims_and_delays_in_every_namespace(machine, order):
    take = rpc.TxnRequest(success=[delete_op(b"a/q/")])
    machine.grant(7)
    for key in (b"a/q/0/" + b"1" * 34, b"a/q/1", b"a/q/2"):
        machine.put(key)
    rise(machine, 5)
    assert picked(machine, order, take)[0].startswith(b"a/q/0/")
    rise(machine, 6)
    for hiding in (b"__claims/a/q/1", b"a/__delays/q/1", b"a__claims//q/1"):
        assert picked(machine, order, take) == [b"a/q/1", b"a/q/2"]
        machine.put(hiding, lease=7)
        assert picked(machine, order, take) == [b"a/q/2"]
        machine.put(hiding)


def test_from_level_6_a_pick_refuses_a_locks_key_when_it_is_applied(machine):
    take = rpc.TxnRequest(success=[delete_op(b"q/")])
    rise(machine, 6)
    machine.grant(7)
    machine.put(b"q/ready", b"a job", lease=7)
    machine.put(b"q/7", lease=7)
    send(machine, take, 1, pick=WriteRequest.BY_MOD_REVISION)
    refusal = send(machine, take, 2, pick=WriteRequest.BY_MOD_REVISION)
    assert HOLDER_IN_QUEUE in str(refusal)
    assert list(machine.applier.store.index.live) == [b"q/7"]


def test_a_claim_on_an_empty_job_queue_writes_nothing_and_leaves_no_lease(machine):
    send(machine, CLAIM, leases=[7], pick=WriteRequest.BY_KEY)
    assert (machine.applier.store.revision, machine.applier.lessor.leases) == (1, {})


def test_a_job_is_taken_from_its_queue_although_a_key_outside_the_queue_has_the_same_name(machine):
    machine.put(b"q/name")
    machine.put(b"name")
    take = rpc.TxnRequest(success=[delete_op(b"q/")])
    assert picked(machine, WriteRequest.BY_KEY, take) == [b"q/name"]


@pytest.mark.parametrize(("max_bytes", "is_refused"), [(0, False), (6, True), (7, False)])
def test_a_job_queue_claim_is_refused_as_too_large_if_the_jobs_name_exceeds_the_size_limit(
    machine, max_bytes, is_refused
):
    """Entries of earlier levels have none."""
    machine.put(b"q/name")
    answer = send(machine, CLAIM, leases=[7], pick=WriteRequest.BY_KEY, max_bytes=max_bytes)
    assert (answer == "etcdserver: request is too large") == is_refused
    assert machine.applier.store.revision == (2 if is_refused else 3)
    assert not machine.applier.lessor.leases
