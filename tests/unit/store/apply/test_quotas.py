"""Quotas for prefixes in the state machine, compared with a model that recounts every time."""

from contextlib import closing
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pykvd.common.etcd.errors import RpcError
from pykvd.common.steps import ITEM_BYTES
from pykvd.common.version import build
from pykvd.pb import quota_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event, KeyValue
from pykvd.pb.migration_pb2 import Changes, FillRequest
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.store.apply import quotas
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import check_txn
from pykvd.store.mvcc.tables import META_TABLE, QUOTA_USE_KEY
from tests.unit.store.apply.machine import Machine, decoded, delete_op, put_op, txn_op
from tests.unit.store.apply.quotas import NO_SPACE, grow, limit, run

LEASE = 7


@pytest.fixture
def machine():
    with closing(Machine()) as made:
        yield made


def count(machine):
    machine.apply(Command.QUOTA_COUNT, pb.QuotaCountRequest())


def use(machine, prefix):
    quota = machine.applier.quotas.by_prefix[prefix]
    return quota.used_bytes, quota.used_keys


def everything(machine):
    return dict(machine.get(b"\0", b"\0"))


def recount(pairs, prefix):
    sizes = [len(key) + len(value) for key, value in pairs.items() if key.startswith(prefix)]
    return sum(sizes), len(sizes)


KEYS = st.sampled_from([b"a", b"a1", b"ab", b"ab1", b"ab2", b"ac", b"b", b"b1", b"\xff", b"\xff1"])
PREFIXES = st.sampled_from([b"", b"a", b"ab", b"b", b"\xff"])
VALUES = st.sampled_from([b"", b"v", b"vvvvvv", b"v" * 200])
ENDS = st.one_of(st.sampled_from([b"", b"\0"]), KEYS)
OPTIONS = st.sampled_from([{}, {}, {"lease": LEASE}, {"prev_kv": True}])
PUTS = st.builds(lambda key, value, more: put_op(key, value, **more), KEYS, VALUES, OPTIONS)
KEEPS = st.builds(lambda key: put_op(key, b"", ignore_value=True), KEYS)
FLAT = st.one_of(PUTS, PUTS, KEEPS, st.builds(delete_op, KEYS, ENDS))
NEVER = [rpc.Compare(key=b"missing", result=rpc.Compare.GREATER, version=0)]
OPS = st.one_of(
    FLAT,
    st.builds(txn_op, *[st.lists(FLAT, max_size=2)] * 2, st.sampled_from([[], NEVER])),
)
PUT = PUTS.map(lambda op: (Command.PUT, op.request_put))
TXN = st.lists(OPS, min_size=1, max_size=4).map(
    lambda ops: (Command.TXN, rpc.TxnRequest(success=ops))
)
SET = st.builds(
    pb.QuotaSetRequest,
    prefix=PREFIXES,
    max_bytes=st.sampled_from([0, 4, 12, 220]),
    max_keys=st.integers(0, 3),
    warn=st.sampled_from([False, False, False, True]),
).map(lambda request: (Command.QUOTA_SET, request))
OTHERS = st.one_of(
    PREFIXES.map(lambda prefix: (Command.QUOTA_DELETE, pb.QuotaDeleteRequest(prefix=prefix))),
    st.just((Command.QUOTA_COUNT, pb.QuotaCountRequest())),
    st.just((Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=LEASE))),
    st.just((None, None)),
)


def exceeds(quota, before, after):
    limits = quota.max_bytes, quota.max_keys
    pairs = zip(limits, recount(before, quota.prefix), recount(after, quota.prefix), strict=True)
    return any(most and new > max(old, most) for most, old, new in pairs)


@settings(max_examples=40)
@given(st.lists(PUT, max_size=6), st.lists(st.one_of(PUT, TXN, SET, OTHERS), min_size=8))
def test_a_write_is_refused_exactly_if_its_net_effect_exceeds_a_quota(first, commands):
    few = patch.object(quotas, "COUNT_KEYS", 2)
    with closing(Machine()) as machine, closing(Machine()) as trial, few:
        for command, request in first + commands:
            if command is None:
                machine.commit()
                machine.reload()
            elif command in (Command.PUT, Command.TXN):
                compare_with_unlimited(machine, trial, command, request)
            else:
                run(machine, command, request)
            pairs = everything(machine)
            for prefix, quota in machine.applier.quotas.by_prefix.items():
                counted = {k: v for k, v in pairs.items() if k < (quota.uncounted or b"\xff\xff")}
                assert use(machine, prefix) == recount(counted, prefix)


def compare_with_unlimited(machine, trial, command, request):
    """`trial` has no quotas: it gets the same keys, and shows what the write would do."""
    if command is Command.TXN:
        try:
            check_txn(decoded(request), 128)
        except RpcError:
            return
    before, revision = everything(machine), machine.applier.store.revision
    trial.delete(b"\0", b"\0")
    for key, value in before.items():
        trial.put(key, value)
    for each in (machine, trial):
        each.apply(Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=LEASE, TTL=60))
    run(trial, command, request)
    after = everything(trial)
    enforced = [q for q in machine.applier.quotas.by_prefix.values() if not (q.warn or q.uncounted)]
    refused = any(exceeds(quota, before, after) for quota in enforced)
    assert (run(machine, command, request) == NO_SPACE) == refused
    assert everything(machine) == (before if refused else after)
    assert not refused or machine.applier.store.revision == revision
    assert not machine.applier.alarms


@pytest.mark.parametrize(
    ("ops", "passes"),
    [
        ([put_op(b"a3")], False),
        ([put_op(b"a1", b"longer")], False),
        ([put_op(b"a1", b"")], True),
        ([put_op(b"a1", b"", ignore_value=True), put_op(b"a2", b"vv")], False),
        ([put_op(b"a3"), delete_op(b"a1")], True),
        ([put_op(b"a3"), delete_op(b"b")], False),
        ([put_op(b"a3"), put_op(b"a4"), delete_op(b"a", b"a2"), delete_op(b"a1")], False),
        ([put_op(b"a3"), put_op(b"a4"), delete_op(b"a", b"a2"), delete_op(b"a1", b"a3")], True),
        ([put_op(b"a3"), delete_op(b"a3", b"\0")], True),
        ([delete_op(b"a3", b"\0"), put_op(b"a3")], False),
        ([delete_op(b"a2", b"\0"), put_op(b"a2"), put_op(b"a3")], False),
        ([txn_op([delete_op(b"a1")], [], NEVER), put_op(b"a3")], False),
        ([txn_op([put_op(b"a3")], [], NEVER)], True),
    ],
)
def test_a_prefix_over_its_quota_accepts_only_transactions_that_do_not_grow_it(
    machine, ops, passes
):
    for key in (b"a1", b"a2", b"b"):
        machine.put(key)
    limit(machine, b"a", max_keys=1, max_bytes=2)
    assert (run(machine, Command.TXN, rpc.TxnRequest(success=ops)) != NO_SPACE) == passes


@pytest.mark.parametrize(
    ("most", "headroom"),
    [(2_000_000, 200_000), (100_000, quotas.HEADROOM_MIN)],
    ids=["full", "lowered"],
)
def test_existing_keys_under_a_full_prefix_quota_may_grow_by_a_bounded_amount(
    machine, most, headroom
):
    machine.put(b"a1", bytes(1_000_000 - 2))
    machine.put(b"a2", bytes(1_000_000 - 2))
    limit(machine, b"a", max_bytes=most)
    machine.apply(Command.LEVEL, LevelRequest(level=2))
    assert not grow(machine, b"a1", 1)
    machine.apply(Command.LEVEL, LevelRequest(level=3))
    assert run(machine, Command.PUT, rpc.PutRequest(key=b"a3")) == NO_SPACE
    assert not grow(machine, b"a1", quotas.HEADROOM_STEP + 1)
    for step in (quotas.HEADROOM_STEP, 512, 32, 1):
        while grow(machine, b"a1", step):
            assert use(machine, b"a")[0] <= 2_000_000 + headroom
        machine.commit()
        machine.reload()
    assert use(machine, b"a") == (2_000_000 + headroom, 2)

    # Only what is freed comes back: replacing a key frees nothing.
    replace = rpc.TxnRequest(success=[delete_op(b"a2"), put_op(b"a4", bytes(1_000_000 - 2))])
    assert run(machine, Command.TXN, replace) != NO_SPACE
    assert not grow(machine, b"a1", 1)
    machine.delete(b"a4")
    assert grow(machine, b"a1", 1)


@pytest.mark.parametrize(("level", "count_keys"), [(2, 2), (3, 1)], ids=["level 2", "counting"])
def test_growing_values_spend_no_prefix_quota_reserve_at_feature_level_2_or_while_counting(
    machine, level, count_keys
):
    machine.apply(Command.LEVEL, LevelRequest(level=level))
    machine.put(b"a1")
    machine.put(b"a2")
    machine.applier.quotas.count_keys = count_keys
    limit(machine, b"a", max_bytes=1, warn=True)
    assert grow(machine, b"a1", quotas.HEADROOM_MIN)
    assert machine.applier.quotas.by_prefix[b"a"].borrowed == 0


@pytest.mark.parametrize(("prefix", "used"), [(b"", (6, 3)), (b"b", (2, 1))])
def test_prefix_quota_usage_is_counted_from_existing_keys_when_it_is_new_or_was_not_stored(
    machine, prefix, used
):
    for key in (b"a", b"b", b"c"):
        machine.put(key)
    limit(machine, prefix, max_keys=1)
    assert use(machine, prefix) == used
    # A backup has only the limits.
    machine.disk.backend.set(META_TABLE, QUOTA_USE_KEY + prefix, None)
    machine.commit()
    machine.reload()
    assert use(machine, prefix) == used


@pytest.mark.parametrize(
    ("wrong", "text"),
    [
        ({"prefix": bytes(257)}, "more than 256 bytes"),
        ({"max_keys": -1}, "negative"),
        ({"max_bytes": 0}, "neither bytes nor keys"),
    ],
)
def test_invalid_quota_requests_are_refused(wrong, text):
    valid = {"prefix": bytes(256), "max_bytes": 1}
    quotas.validate(pb.QuotaSetRequest(**valid))
    with pytest.raises(RpcError, match=text):
        quotas.validate(pb.QuotaSetRequest(**valid | wrong))


def test_a_warn_only_prefix_quota_reports_excess_writes_but_does_not_refuse_them(machine):
    reported = []
    machine.applier.quotas.on_exceeded = lambda quota: reported.append(quota.prefix)
    limit(machine, b"a", max_keys=1, warn=True)
    limit(machine, b"", max_keys=2)
    outcomes = [run(machine, Command.PUT, rpc.PutRequest(key=b"a%d" % n)) for n in range(3)]
    assert [each == NO_SPACE for each in outcomes] == [False, False, True]
    assert reported == [b"a", b""]


def test_counting_keys_for_a_quota_takes_bounded_steps_and_resumes_after_a_restart(
    machine, monkeypatch
):
    monkeypatch.setattr(quotas, "COUNT_KEYS", 10)
    machine.reload()
    monkeypatch.setattr(quotas, "COUNT_BYTES", 1000)
    for number in range(26):
        machine.put(b"a%02d" % number, b"v" * (497 if number >= 20 else 1))
    limit(machine, b"a", max_keys=1)
    counted = [use(machine, b"a")[1]]
    while machine.applier.quotas.counting:
        machine.commit()
        machine.reload()
        count(machine)
        counted.append(use(machine, b"a")[1])
    assert counted == [10, 20, 22, 24, 26]
    assert run(machine, Command.PUT, rpc.PutRequest(key=b"a")) == NO_SPACE


def test_a_batch_of_migrated_changes_counts_against_a_quota_by_its_net_effect(machine):
    def fill(*changes):
        revision = machine.applier.store.revision
        events = [
            Event(type=kind, kv=KeyValue(key=key, mod_revision=number))
            for number, (kind, key) in enumerate(changes, revision + 1)
        ]
        data = Changes(events=events).SerializeToString()
        request = FillRequest(action=FillRequest.REPEAT, revision=revision, data=data)
        return machine.apply(Command.FILL, request)

    machine.apply(Command.LEVEL, LevelRequest(level=2))
    limit(machine, b"a", max_keys=1)
    machine.apply(Command.FILL, FillRequest(revision=1))
    assert fill((Event.PUT, b"a1"), (Event.PUT, b"a2")) == NO_SPACE
    assert everything(machine) == {}
    assert fill((Event.PUT, b"a1"), (Event.PUT, b"a2"), (Event.DELETE, b"a1")) != NO_SPACE
    assert use(machine, b"a") == (2, 1)


def test_a_prefix_quota_beyond_the_maximum_count_is_refused_but_existing_ones_can_be_updated(
    machine, monkeypatch
):
    monkeypatch.setattr(quotas, "MAX_QUOTAS", 2)
    outcomes = [limit(machine, prefix, max_keys=1) for prefix in (b"a", b"b", b"c", b"a")]
    assert [b"too many quotas" in each for each in outcomes] == [False, False, True, False]
    assert list(machine.applier.quotas.by_prefix) == [b"a", b"b"]


@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_writes_outside_any_prefix_quota_do_not_read_old_value_sizes_from_the_backend(
    machine, monkeypatch
):
    limit(machine, b"a", max_keys=1)
    machine.put(b"b")
    monkeypatch.setattr(machine.applier.store.backend, "get", None)
    machine.put(b"b")
    machine.txn(rpc.TxnRequest(success=[put_op(b"c"), delete_op(b"b")]))
    machine.apply(Command.QUOTA_DELETE, pb.QuotaDeleteRequest(prefix=b"a"))
    assert machine.applier.store.hooks == []


@pytest.mark.parametrize(
    ("command", "request_"),
    [
        (Command.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"a", range_end=b"b")),
        (Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=LEASE)),
        (
            Command.TXN,
            rpc.TxnRequest(success=[delete_op(b"a0", b"a:"), put_op(b"az", bytes(200_000))]),
        ),
    ],
)
@pytest.mark.skipif(build() == "compiled", reason="changes a compiled class")
def test_deleting_large_values_under_a_prefix_quota_reads_their_sizes_in_bounded_steps(
    machine, monkeypatch, command, request_
):
    store, read = machine.applier.store, [0]
    machine.grant(LEASE)
    for number in range(20):
        machine.put(b"a%d" % number, bytes(20_000), lease=LEASE)
    limit(machine, b"a", max_bytes=1)
    store.step, size_of = 50, store.size_of

    def counting(key):
        read[-1] += size_of(key)
        return size_of(key)

    monkeypatch.setattr(store, "size_of", counting)
    for _ in machine.applier.start(command, request_):
        read += [0]
    store.step = 1000
    assert use(machine, b"a") == recount(everything(machine), b"a")
    assert sum(read) > 400_000
    assert max(read) < 2 * 50 * ITEM_BYTES
