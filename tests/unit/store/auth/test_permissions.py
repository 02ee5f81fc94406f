"""Rights of whole requests: every leaf counts, wherever it stands, and nothing else does."""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.auth_pb2 import Permission
from pykvd.store.apply.permissions import Permissions
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.intervals import IntervalSet
from pykvd.store.auth.store import AuthStore
from pykvd.store.lessor import SORTED_FROM, Lessor
from pykvd.store.mvcc.operations import put_of, txn_of
from tests.harness.models import model_settings
from tests.harness.steps import counting
from tests.unit.store.apply.histories import ops, txns

READ, WRITE = Permission.READ, Permission.WRITE
#: What a request needs: a kind, and a range.
Need = tuple[int, bytes, bytes]
Granted = list[tuple[int, bytes, bytes]]

RANGES = ((b"a", b""), (b"a", b"b"), (b"ab", b"c"), (b"b", b""), (b"c", b""), (b"a", b"\x00"))
granted_lists = st.lists(
    st.tuples(st.sampled_from((READ, WRITE, Permission.READWRITE)), st.sampled_from(RANGES)).map(
        lambda each: (each[0], *each[1])
    ),
    max_size=5,
)
#: Whole ones, and single operations: in those nothing else hides what is not looked at.
requests = st.one_of(
    txns(2),
    ops(0).map(lambda op: rpc.TxnRequest(success=[op])),
    ops(1).map(lambda op: rpc.TxnRequest(failure=[op])),
)
LEASE_KEYS = {7: {b"a"}, -8: {b"b", b"c"}, 9: set[bytes]()}


def needs(request: rpc.TxnRequest) -> Iterator[Need]:
    """Every right that a transaction takes, by the words of the API's reference."""
    for compare in request.compare:
        yield READ, compare.key, compare.range_end
    for op in (*request.success, *request.failure):
        if op.HasField("request_range"):
            yield READ, op.request_range.key, op.request_range.range_end
        elif op.HasField("request_put"):
            yield from _put_needs(op.request_put)
        elif op.HasField("request_delete_range"):
            delete = op.request_delete_range
            yield WRITE, delete.key, delete.range_end
            if delete.prev_kv:
                yield READ, delete.key, delete.range_end
        else:
            yield from needs(op.request_txn)


def _put_needs(put: rpc.PutRequest) -> Iterator[Need]:
    yield WRITE, put.key, b""
    if put.prev_kv:
        yield READ, put.key, b""
    for key in LEASE_KEYS.get(put.lease, ()):
        yield WRITE, key, b""


def permissions(granted: Granted) -> tuple[Permissions, AuthStore, Identity]:
    """A user `u` with these grants, and root; auth is on."""
    store = AuthStore(lambda _table, _key, _value: None)
    store.add_user("root", "", no_password=False)
    store.grant_role("root", "root")
    store.add_user("u", "", no_password=False)
    for number, (kind, key, range_end) in enumerate(granted):
        # A role each: they are a union.
        store.add_role(f"r{number}")
        permission = Permission(permType=kind, key=key, range_end=range_end)  # type: ignore[arg-type]
        store.grant_permission(f"r{number}", permission)
        store.grant_role("u", f"r{number}")
    store.enable()
    lessor = Lessor(lambda *_: None)
    for lease_id, keys in LEASE_KEYS.items():
        lessor.grant(lease_id, 60, 0.0)
        for key in keys:
            lessor.attach(lease_id, key)
    return Permissions(store, lessor), store, Identity("u", store.revision)


def check_lease_reads(checks, caller, lease_ids):
    """The checks that LeaseLeases makes."""
    for keys in checks.unsure_reads(caller, lease_ids):
        checks.check_reads(caller, keys)


def allowed(check: object, *args: object) -> bool:
    try:
        check(*args)  # type: ignore[operator]
    except RpcError as error:
        if error.message != "etcdserver: permission denied":
            raise
        return False
    return True


def sets_of(granted: Granted) -> dict[int, IntervalSet]:
    return {
        kind: IntervalSet(
            (key, end) for each, key, end in granted if each in (kind, Permission.READWRITE)
        )
        for kind in (READ, WRITE)
    }


@model_settings(max_examples=400)
@given(granted=granted_lists, request=requests)
def test_a_transaction_is_allowed_only_if_every_nested_operation_is(
    granted: Granted, request: rpc.TxnRequest
) -> None:
    checks, _, caller = permissions(granted)
    sets = sets_of(granted)
    expected = all(sets[kind].covers(key, end) for kind, key, end in needs(request))
    assert allowed(checks.check_txn, caller, txn_of(request)) == expected


puts = st.builds(
    rpc.PutRequest,
    key=st.sampled_from((b"a", b"ab", b"b", b"c")),
    lease=st.sampled_from((0, *LEASE_KEYS)),
    prev_kv=st.booleans(),
)


@model_settings(max_examples=400)
@given(granted=granted_lists, put=puts)
def test_a_put_needs_permission_for_its_key_its_lease_and_prev_kv(
    granted: Granted, put: rpc.PutRequest
) -> None:
    checks, _, caller = permissions(granted)
    sets = sets_of(granted)
    expected = all(sets[kind].covers(key, end) for kind, key, end in _put_needs(put))
    assert allowed(checks.check_put, caller, put_of(put)) == expected


@model_settings(max_examples=100)
@given(request=txns(2))
def test_root_may_run_any_transaction_and_an_anonymous_caller_may_touch_no_key(
    request: rpc.TxnRequest,
) -> None:
    checks, store, _ = permissions([])
    checks.check_txn(Identity("root", store.revision), txn_of(request))
    if any(True for _ in needs(request)):
        with pytest.raises(RpcError, match="user name is empty"):
            checks.check_txn(None, txn_of(request))
    else:
        checks.check_txn(None, txn_of(request))


def test_using_a_lease_needs_permission_for_all_its_keys() -> None:
    checks, store, caller = permissions([(WRITE, b"a", b""), (READ, b"b", b"c\x00")])
    checks.check_lease_writes(caller, 7)
    checks.check_lease_writes(caller, 9)
    checks.check_lease_writes(caller, 404)
    assert not allowed(checks.check_lease_writes, caller, -8)
    check_lease_reads(checks, caller, [-8, 9, 404])
    assert not allowed(check_lease_reads, checks, caller, [7])
    assert not allowed(checks.check_reads, caller, [b"b", b"a"])
    root = Identity("root", store.revision)
    checks.check_lease_writes(root, -8)
    check_lease_reads(checks, root, LEASE_KEYS)
    revoke = rpc.LeaseRevokeRequest(ID=-8)
    assert not allowed(checks.check_revoke, caller, revoke)


def test_a_lease_without_keys_needs_no_login() -> None:
    checks, _, _ = permissions([])
    checks.check_lease_writes(None, 9)
    check_lease_reads(checks, None, [9])
    checks.check_reads(None, [])


def test_root_may_use_any_lease_even_with_a_token_from_an_older_auth_revision() -> None:
    """As etcd, which asks `IsAdminPermitted` before it looks at the keys."""
    checks, store, _ = permissions([])
    root = Identity("root", store.revision - 1)
    checks.check_lease_writes(root, 7)
    checks.check_reads(root, LEASE_KEYS[7])


steps = st.lists(
    st.tuples(
        st.sampled_from(("attach", "detach", "check")),
        st.sampled_from(("u", "v")),
        st.sampled_from((b"a", b"b", b"c")),
    ),
    max_size=20,
)


@model_settings(max_examples=300)
@given(granted=granted_lists, steps=steps)
def test_cached_lease_permissions_stay_right_as_keys_are_attached_and_detached(
    granted: Granted, steps: list[tuple[str, str, bytes]]
) -> None:
    """What was looked at before is remembered of the right user, and of no other key."""
    checks, store, _ = permissions(granted)
    store.add_user("v", "", no_password=False)
    store.add_role("all")
    store.grant_permission("all", Permission(permType=WRITE, key=b"a", range_end=b"\x00"))
    store.grant_role("v", "all")
    lessor, held = checks.lessor, set(LEASE_KEYS[7])
    allowed_to_u = sets_of(granted)[WRITE]
    for step, user, key in steps:
        if step == "attach":
            lessor.attach(7, key)
            held.add(key)
        elif step == "detach":
            lessor.detach(7, key)
            held.discard(key)
        else:
            caller = Identity(user, store.revision)
            expected = user == "v" or all(map(allowed_to_u.covers, held))
            assert allowed(checks.check_lease_writes, caller, 7) == expected


def test_checking_permissions_of_a_large_lease_does_not_visit_each_key() -> None:
    checks, _, caller = permissions([(WRITE, b"a", b"b"), (WRITE, b"c", b"d"), (WRITE, b"e", b"")])
    for number in range(SORTED_FROM):
        checks.lessor.attach(7, b"%c%d" % (b"ac"[number % 2], number))
    lease = checks.lessor.leases[7]
    for key in (b"0", b"b", b"b1", b"d", b"e\x00", b"z", b"a", b"e"):
        checks.lessor.attach(7, key)
        checks.lessor.attach(7, key)
        lease.checked_by = None
        with counting() as steps:
            assert allowed(checks.check_lease_writes, caller, 7) == (key in (b"a", b"e"))
        assert steps.count < 500
        checks.lessor.detach(7, key)
        checks.lessor.detach(7, key)


def test_the_permission_check_of_a_leases_keys_is_cached() -> None:
    checks, _, caller = permissions([(WRITE, b"a", b"c")])
    lease = checks.lessor.leases[7]
    checks.check_lease_writes(caller, 7)
    for key in (b"b1", b"b2"):
        checks.lessor.attach(7, key)
        assert lease.fresh == {key}
        checks.check_lease_writes(caller, 7)
        assert lease.fresh == set()
    checks.lessor.attach(7, b"z")
    assert not allowed(checks.check_lease_writes, caller, 7)
    assert not allowed(checks.check_lease_writes, caller, 7)
    checks.lessor.detach(7, b"z")
    checks.check_lease_writes(caller, 7)
