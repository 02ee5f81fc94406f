"""Writes in envelopes: repeats in any order, what is forgotten, their leases and increments."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import FINAL_REFUSALS, Failure, RpcError
from pykvd.common.status import ANSWER_DROPPED, FORGOTTEN, NOT_A_NUMBER, OVERFLOW
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.cluster_state import identity_request
from pykvd.store.apply.commands import Command
from pykvd.store.apply.receipts import SMALL_RECEIPT_BYTES, Receipts
from tests.harness.models import model_settings
from tests.unit.store.apply.envelopes import (
    machine,  # noqa: F401
    restart,
    send,
)
from tests.unit.store.apply.machine import delete_op, put_op

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811


def add(machine, sequence=1, **options):
    return send(machine, rpc.PutRequest(key=b"n", value=b"1"), sequence, increment=True, **options)


def test_a_retried_write_gets_the_first_response_after_other_writes_and_a_restart(machine):
    machine.put(b"n", b"41")
    first = add(machine)
    machine.put(b"n", b"7")
    restart(machine)
    assert add(machine, doubted=True) == first
    assert rpc.PutResponse.FromString(first).prev_kv.value == b"41"
    assert machine.get(b"n") == [(b"n", b"7")]


def test_a_late_duplicate_of_a_refused_increment_is_refused_although_it_would_now_succeed(machine):
    machine.put(b"n", b"text")
    assert add(machine, doubted=True) == NOT_A_NUMBER
    machine.delete(b"n")
    assert add(machine) == NOT_A_NUMBER
    assert machine.get(b"n") == []


@pytest.mark.parametrize(("value", "by"), [(2**63 - 1, 1), (-(2**63), -1)])
def test_an_increment_that_overflows_64_bits_is_refused(machine, value, by):
    machine.put(b"n", b"%d" % value)
    assert send(machine, rpc.PutRequest(key=b"n", value=b"%d" % by), increment=True) == OVERFLOW
    assert machine.get(b"n") == [(b"n", b"%d" % value)]


def test_non_retryable_apply_errors_with_etcd_wording_match_the_api_error_texts():
    assert {each for each in FINAL_REFUSALS if "etcd" in each} < {each.text for each in Failure}


@pytest.mark.parametrize("other", ["bob", "al", None])
def test_a_retried_write_returns_its_stored_response_only_to_the_user_who_first_sent_it(
    machine, other
):
    first = add(machine, user="alice")
    assert add(machine, user=other) == ANSWER_DROPPED
    assert add(machine, user="alice") == first
    assert machine.get(b"n") == [(b"n", b"1")]


def test_retrying_an_anonymous_write_after_auth_is_enabled_is_refused(machine):
    add(machine)
    machine.applier.auth.enabled = True
    assert add(machine) == Failure.USER_EMPTY.text


def test_a_logged_in_users_write_is_applied_once_and_with_that_users_permissions(machine):
    auth = machine.applier.auth
    for user in ("root", "alice"):
        auth.add_user(user, "", no_password=True)
    auth.grant_role("root", "root")
    auth.enable()
    first = add(machine, user="root")
    assert rpc.PutResponse.FromString(first).header.revision == 2
    assert add(machine, user="root", doubted=True) == first
    assert add(machine, 2, user="alice") == Failure.PERMISSION_DENIED.text
    put = rpc.PutRequest(key=b"n", value=b"7")
    assert send(machine, put, 3, user="alice") == Failure.PERMISSION_DENIED.text
    assert machine.applier.store.revision == 2


def test_a_write_with_a_deduplication_id_is_refused_after_the_cluster_identity_changed(machine):
    assert add(machine, since=1) == FORGOTTEN
    machine.apply(Command.PUBLISH, identity_request("2" * 32, replaces=True))
    assert add(machine) == FORGOTTEN
    assert machine.get(b"n") == []


def test_a_lease_granted_with_a_write_ends_with_its_last_key_also_after_a_restart(machine):
    send(machine, rpc.PutRequest(key=b"a", lease=7), leases=[7])
    machine.grant(8)
    machine.put(b"c", lease=8)
    restart(machine)
    machine.txn(rpc.TxnRequest(success=[delete_op(b"a"), put_op(b"b", lease=7)]))
    assert set(machine.applier.lessor.leases) == {7, 8}
    machine.put(b"b")
    machine.put(b"c")
    restart(machine)
    assert set(machine.applier.lessor.leases) == {8}


def test_two_increments_that_each_request_a_lease_both_count_and_leave_the_key_leased(machine):
    request = rpc.PutRequest(key=b"n", value=b"1", lease=7)
    for sequence in (1, 2):
        send(machine, request, sequence, leases=[7], increment=True)
    assert (machine.get(b"n"), machine.disk.store.lease_of) == ([(b"n", b"2")], {b"n": 7})


def test_overwriting_lock_keys_without_a_lease_does_not_end_the_locks_leases(machine):
    keys = {b"item": 6, b"lock/7": 7, b"lock/8": 8, b"beside": 8}
    puts = [put_op(key, lease=lease) for key, lease in keys.items()]
    send(machine, rpc.TxnRequest(success=puts), leases=[6, 7, 8])
    machine.txn(rpc.TxnRequest(success=[put_op(b"item"), put_op(b"lock/7"), put_op(b"lock/8")]))
    assert set(machine.applier.lessor.leases) == {7, 8}


@pytest.mark.parametrize("step", [2, 1000])
def test_leases_granted_with_a_write_are_dropped_when_no_key_uses_them(machine, step):
    machine.disk.store.step = step
    puts = [put_op(b"k%d" % n, lease=n) for n in range(1, 9)]
    assert "not found" in send(machine, rpc.TxnRequest(success=puts), 1, leases=[1, 2])
    assert "exists" in send(machine, rpc.TxnRequest(success=puts[:1]), 2, leases=[1, 1])
    assert not machine.applier.lessor.leases
    send(machine, rpc.TxnRequest(success=puts[:7], failure=puts[7:]), 3, leases=range(1, 9))
    assert set(machine.applier.lessor.leases) == set(range(1, 8))
    machine.delete(b"k", b"l")
    assert not machine.applier.lessor.leases


class Table:
    """Receipts with small limits, and what they have stored."""

    def __init__(self):
        self.stored = {}
        self.load()

    def load(self):
        self.receipts = Receipts(lambda _, key, value: self.stored.update({key: value}))
        self.receipts.limit, self.receipts.large_limit = 2, 1000
        self.receipts.load({key: value for key, value in self.stored.items() if value})

    def deliver(self, write, body):
        """None if it is applied now."""
        try:
            if answer := self.receipts.find(write, b""):
                return answer.body
        except RpcError as error:
            return error.message
        self.receipts.add(write, b"", 0, 1, body)
        return None


@given(st.randoms(use_true_random=True))
@model_settings(max_examples=100, deadline=None)
def test_write_retries_arriving_in_any_order_are_applied_at_most_once_in_bounded_memory(rng):
    steady, restarting = Table(), Table()
    latest, delayed, applied, doubted = {}, [], {}, set()
    for number in range(1, 120):
        writer, choice = bytes([rng.randrange(4)]), rng.random()
        if choice < 0.25 and delayed:
            write = delayed.pop(rng.randrange(len(delayed)))
        else:
            if writer not in latest or choice < 0.5:
                latest[writer] = {"sequence": number, "since": steady.receipts.count}
            write = WriteRequest(writer=writer, doubted=writer in doubted, **latest[writer])
            fate = rng.choice(["answered", "answered", "delayed", "answer lost"])
            doubted.add(writer) if fate != "answered" else latest.pop(writer)
            if fate == "delayed":
                delayed.append(write)
                continue
        body = bytes([number]) * rng.choice([1, 600, 2000])
        restarting.load()
        outcome = steady.deliver(write, body)
        assert restarting.deliver(write, body) == outcome
        assert restarting.stored == steady.stored
        done = applied.setdefault(write.writer, {})
        if outcome is None:
            assert write.sequence > max(done, default=0)
            done[write.sequence] = body
        else:
            assert write.sequence != number, "a fresh write was refused"
            assert outcome in (FORGOTTEN, ANSWER_DROPPED, done.get(write.sequence))
        sizes = [len(value) for value in steady.stored.values() if value]
        assert len(sizes) <= 3
        assert sum(size for size in sizes if size > SMALL_RECEIPT_BYTES) <= 1000


def test_first_write_attempts_are_accepted_even_if_writers_outnumber_deduplication_slots():
    table = Table()
    for writer in range(20):
        assert table.deliver(WriteRequest(writer=bytes([writer]), sequence=1), b"") is None


def test_a_write_whose_deduplication_counter_is_ahead_of_the_clusters_counter_is_refused():
    table = Table()
    for writer in (b"a", b"b"):
        table.deliver(WriteRequest(writer=writer, sequence=1), b"")
    table.load()
    assert table.deliver(WriteRequest(writer=b"a", sequence=2, since=3), b"") == FORGOTTEN
    assert table.deliver(WriteRequest(writer=b"a", sequence=2, since=2), b"") is None


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("sizes", "kept"),
    [
        ([256, 1000], [True, True]),
        ([257, 1000], [False, True]),
        ([257, 1001], [True, False]),
    ],
)
def test_responses_stored_for_write_retries_are_evicted_at_exact_size_limits(sizes, kept, restarts):
    """Members of all releases must drop the same ones. A receipt has 30 bytes of its own."""
    table = Table()
    writes = [WriteRequest(writer=writer, sequence=1) for writer in (b"a", b"b")]
    for write, size in zip(writes, sizes, strict=True):
        table.deliver(write, bytes(size - 30))
        if restarts:
            table.load()
    assert [isinstance(table.deliver(write, b""), bytes) for write in writes] == kept
