"""A member picks the item that a sort would give, whatever it has cached."""

import random
from functools import partial

import pytest
from sortedcontainers import SortedList

from pykvd.common.status import HOLDER_IN_QUEUE
from pykvd.common.steps import finish
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply import picking
from pykvd.store.apply.commands import Command
from tests.unit.store.apply.envelopes import (
    machine,  # noqa: F401
    restart,
    send,
)
from tests.unit.store.apply.machine import decoded, delete_op, put_op, range_op
from tests.unit.store.apply.picks import CLAIM, FREE, picked, rise

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

ORDERS = [WriteRequest.BY_KEY, WriteRequest.BY_MOD_REVISION]


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize(
    "limits",
    [{}, {"SHORT": 1}, {"SHORT": 1, "QUEUE_WEIGHT": -10}, {"SHORT": 4, "QUEUE_WEIGHT": 1 << 20}],
    ids=["seldom followed", "followed", "dropped when unused", "too heavy"],
)
def test_claiming_from_a_job_queue_picks_the_first_unclaimed_job_whatever_is_cached(
    machine, monkeypatch, order, limits
):
    """From level 5 on, only a claim with a lease hides its item."""
    for name, value in limits.items():
        monkeypatch.setattr(picking, name, value)
    rng, items, claims = random.Random(len(limits)), {}, {}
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
def test_only_the_first_claim_scans_a_job_queue_and_later_claims_take_one_step(machine, order):
    for number in range(100, 600):
        machine.put(b"q/%d" % number)
        machine.put(b"c/%d" % number)
    machine.applier.store.step = 18
    look = machine.applier.picker.pick(decoded(CLAIM), order)
    for _ in range(10):
        next(look)
    machine.delete(b"c/100")
    # It reads the other 40 pages, and from the last of these steps on sorts all 50.
    assert picked(machine, order) == ([b"q/100", b"c/100"], 89)
    for number in range(101, 120):
        machine.delete(b"q/%d" % (number - 1))
        machine.delete(b"c/%d" % number)
        assert picked(machine, order) == ([b"q/%d" % number, b"c/%d" % number], 1)


@pytest.mark.parametrize("limit", ["weight", "sharing", "changes"])
def test_a_job_queue_is_rescanned_after_other_queues_or_many_writes_evict_its_cached_order(
    machine, monkeypatch, limit
):
    order = WriteRequest.BY_MOD_REVISION
    for number in range(100):
        machine.put(b"q/%d" % number)
    machine.applier.store.step = 18
    if limit == "weight":
        monkeypatch.setattr(picking, "WEIGHT_MIN", 0)
    assert [picked(machine, order)[1] for _ in range(2)] == [10, 1]
    for number in range({"weight": 2, "sharing": 8, "changes": 0}[limit]):
        other = rpc.TxnRequest(compare=[FREE], success=[delete_op(b"q/")])
        other.compare[0].key = b"c%d/" % number
        picked(machine, order, other)
    for _ in range(400 if limit == "changes" else 0):
        machine.put(b"q/99")
    assert picked(machine, order)[1] == 10


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("backlog", [0, 40], ids=["scanned", "followed"])
def test_from_level_6_a_pick_follows_claims_and_delays_in_every_namespace(machine, order, backlog):
    take = rpc.TxnRequest(success=[delete_op(b"a/q/")])
    machine.grant(7)
    for key in (b"a/q/0/" + b"1" * 34, b"a/q/1", b"a/q/2"):
        machine.put(key)
    for number in range(backlog):
        machine.put(b"a/q/9/%034d" % number)
    rise(machine, 5)
    assert picked(machine, order, take)[0][0].startswith(b"a/q/0/")
    rise(machine, 6)
    for hiding in (b"__claims/a/q/1", b"a/__delays/q/1", b"a__claims//q/1"):
        assert picked(machine, order, take)[0] == [b"a/q/1", b"a/q/2"]
        machine.put(hiding, lease=7)
        assert picked(machine, order, take)[0] == [b"a/q/2"]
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


def test_a_transaction_with_a_compare_but_no_operations_is_not_accepted_as_a_job_queue_claim():
    assert picking.is_template(decoded(CLAIM))
    assert not picking.is_template(decoded(rpc.TxnRequest(compare=[FREE])))


@pytest.mark.parametrize("option", [{"keys_only": True}, {"count_only": True}, {"revision": 1}])
def test_a_transaction_whose_read_has_options_is_not_accepted_as_a_job_queue_claim(option):
    """The pick builds a plain read, which would drop the option."""
    read = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"q/", **option))
    template = rpc.TxnRequest(compare=[FREE], success=[read, put_op(b"c/")])
    assert not picking.is_template(decoded(template))


def test_a_job_is_taken_from_its_queue_although_a_key_outside_the_queue_has_the_same_name(machine):
    machine.put(b"q/name")
    machine.put(b"name")
    take = rpc.TxnRequest(success=[delete_op(b"q/")])
    assert picked(machine, WriteRequest.BY_KEY, take)[0] == [b"q/name"]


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


@pytest.mark.parametrize("shuffled", [False, True])
def test_picking_the_oldest_job_of_a_job_queue_sorts_only_a_bounded_number_of_keys(
    machine, monkeypatch, shuffled
):
    keys = [b"q/%d" % number for number in range(100, 400)]
    if shuffled:
        random.Random(1).shuffle(keys)
    for key in keys:
        machine.put(key)
    machine.applier.store.step = 18
    added, add = [], SortedList.add
    monkeypatch.setattr(SortedList, "add", lambda self, item: (added.append(item), add(self, item)))
    for key in keys:
        added.clear()
        assert picked(machine, WriteRequest.BY_MOD_REVISION)[0][0] == key
        assert len(added) <= 20
        machine.delete(key)


@pytest.mark.parametrize("items", [1, picking.LOOKAHEAD])
def test_a_job_queue_detects_a_lock_key_under_its_prefix_even_behind_many_jobs(machine, items):
    for number in range(100, 100 + items):
        machine.put(b"q/%d" % number)
    machine.grant(7)
    machine.put(b"q/7", lease=7)
    machine.put(b"q/8", lease=7)
    machine.applier.store.step = 18
    sees = partial(machine.applier.picker.sees_holder, decoded(CLAIM), WriteRequest.BY_MOD_REVISION)
    assert finish(sees())
    machine.delete(b"q/7")
    assert not finish(sees())


def test_a_priority_job_queue_detects_a_lock_key_under_its_prefix_behind_many_claimed_jobs(machine):
    for number in range(100, 100 + picking.LOOKAHEAD):
        machine.put(b"q/%d" % number)
        machine.put(b"c/%d" % number)
    assert picked(machine, WriteRequest.BY_KEY)[0] == []
    machine.grant(7)
    machine.put(b"q/7", lease=7)
    assert finish(machine.applier.picker.sees_holder(decoded(CLAIM), WriteRequest.BY_KEY))
