"""What is refused before it is proposed: fields, numbers of operations, duplicate keys."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.common.steps import STEP, Budget, finish
from pykvd.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from pykvd.store.apply.validate import (
    check_put,
    check_txn,
    checked_in_steps,
    compares_store_revision,
    is_read_only,
    is_serializable,
    lists_of,
    puts_of,
)
from pykvd.store.mvcc.operations import put_of, range_of
from pykvd.store.mvcc.reads import check_range
from tests.harness.models import model_settings
from tests.unit.store.apply.machine import decoded, delete_op, put_op, range_op, txn_op

MAX_OPS = 128


def verdict(
    success: list[RequestOp], failure: list[RequestOp] | None = None, compares: int = 0
) -> Failure | None:
    """The failure that a transaction is refused with."""
    compare = [Compare(key=b"k")] * compares
    request = TxnRequest(compare=compare, success=success, failure=failure)
    try:
        check_txn(decoded(request), MAX_OPS)
    except RpcError as error:
        wanted = (error.code, error.message)
        (failed,) = [each for each in Failure if (each.code, each.text) == wanted]
        return failed
    return None


K_TO_M = (b"k", b"m")
DUPLICATE = Failure.DUPLICATE_KEY


@pytest.mark.parametrize(
    ("ops", "expected"),
    [
        pytest.param([put_op(b"k"), put_op(b"k")], DUPLICATE, id="put put"),
        pytest.param([put_op(b"k"), put_op(b"l")], None, id="puts of two keys"),
        pytest.param([put_op(b"l"), delete_op(*K_TO_M)], DUPLICATE, id="put delete"),
        pytest.param([delete_op(*K_TO_M), put_op(b"l")], DUPLICATE, id="delete put"),
        pytest.param([delete_op(b"k"), put_op(b"k")], DUPLICATE, id="delete of one key, put"),
        pytest.param(
            [delete_op(b"k"), txn_op([put_op(b"k")])], DUPLICATE, id="one key, nested put"
        ),
        pytest.param([delete_op(b"k"), put_op(b"k\0")], None, id="delete of another key, put"),
        pytest.param([delete_op(*K_TO_M), put_op(b"m")], None, id="put at the end of a delete"),
        pytest.param([delete_op(*K_TO_M), delete_op(b"k")], None, id="delete delete"),
        pytest.param([range_op(*K_TO_M), put_op(b"k"), range_op(b"k")], None, id="range put"),
        pytest.param([range_op(b"k"), delete_op(b"k")], None, id="range delete"),
        pytest.param([txn_op([put_op(b"k")], [put_op(b"k")])], None, id="then and else of one"),
        pytest.param(
            [txn_op([put_op(b"k")]), txn_op([put_op(b"k")])], DUPLICATE, id="sibling puts"
        ),
        pytest.param(
            [txn_op([], [put_op(b"k")]), txn_op([put_op(b"k")])], DUPLICATE, id="sibling else, then"
        ),
        pytest.param([put_op(b"k"), txn_op([put_op(b"k")])], DUPLICATE, id="outer put, then"),
        pytest.param([put_op(b"k"), txn_op([], [put_op(b"k")])], DUPLICATE, id="outer put, else"),
        pytest.param([txn_op([put_op(b"k")]), put_op(b"k")], DUPLICATE, id="then, outer put"),
        pytest.param(
            [put_op(b"l"), txn_op([delete_op(*K_TO_M)])], DUPLICATE, id="put, nested delete"
        ),
        pytest.param(
            [txn_op([delete_op(*K_TO_M)]), put_op(b"l")], DUPLICATE, id="nested delete, put"
        ),
        pytest.param(
            [delete_op(*K_TO_M), txn_op([put_op(b"l")])], DUPLICATE, id="delete, nested put"
        ),
        pytest.param(
            [txn_op([put_op(b"l")]), delete_op(*K_TO_M)], DUPLICATE, id="nested put, delete"
        ),
        pytest.param(
            [txn_op([delete_op(*K_TO_M)]), txn_op([put_op(b"l")])],
            DUPLICATE,
            id="sibling deletes, later sibling puts",
        ),
        pytest.param(
            [txn_op([put_op(b"l")]), txn_op([delete_op(*K_TO_M)])],
            None,
            id="sibling puts, later sibling deletes",
        ),
        pytest.param(
            [txn_op([put_op(b"k")], [delete_op(b"k")])], None, id="then puts, else deletes"
        ),
        pytest.param([delete_op(b"a", b"\0"), put_op(b"k")], None, id="delete to the end, put"),
        pytest.param([put_op(b"k"), delete_op(b"a", b"\0")], None, id="put, delete to the end"),
        pytest.param([delete_op(b"m", b"k"), put_op(b"l")], None, id="inverted delete, put"),
        pytest.param([txn_op([txn_op([put_op(b"k")])]), put_op(b"k")], DUPLICATE, id="two levels"),
        pytest.param(
            [txn_op([txn_op([put_op(b"k")]), put_op(b"k")])], DUPLICATE, id="inside a nested one"
        ),
    ],
)
def test_writing_a_key_twice_is_refused_in_either_branch(
    ops: list[RequestOp], expected: Failure | None
) -> None:
    assert verdict(ops) is expected
    assert verdict([], ops) is expected


def test_the_same_key_in_both_branches_is_no_duplicate() -> None:
    assert verdict([put_op(b"k")], [put_op(b"k"), delete_op(b"x")]) is None


@pytest.mark.parametrize(
    ("success", "failure", "compares", "expected"),
    [
        (100, 100, 0, None),
        (128, 128, 128, None),
        (129, 0, 0, Failure.TOO_MANY_OPS),
        (0, 129, 0, Failure.TOO_MANY_OPS),
        (0, 0, 129, Failure.TOO_MANY_OPS),
    ],
)
def test_a_transaction_over_the_operation_limit_is_refused(
    success: int, failure: int, compares: int, expected: Failure | None
) -> None:
    assert verdict([range_op(b"k")] * success, [range_op(b"k")] * failure, compares) is expected


@pytest.mark.parametrize(
    ("outer", "inner", "expected"),
    [
        (126, 1, None),
        (127, 1, Failure.TOO_MANY_OPS),
        (127, 0, None),
        (0, 127, None),
        (0, 128, Failure.TOO_MANY_OPS),
    ],
)
def test_a_nested_transaction_gets_only_the_operation_limit_its_parent_leaves(
    outer: int, inner: int, expected: Failure | None
) -> None:
    """A nested transaction may have what its parent's longest list leaves."""
    ops = [*[range_op(b"k")] * outer, txn_op([range_op(b"k")] * inner)]
    assert verdict(ops) is expected


def test_transactions_nest_48_levels_deep() -> None:
    op = txn_op([])
    for _ in range(47):
        op = txn_op([op])
    assert verdict([op]) is None
    with pytest.raises(RpcError, match="more than 48 levels"):
        check_txn(decoded(TxnRequest(success=[txn_op([op])])), MAX_OPS)


@pytest.mark.parametrize(
    ("op", "expected"),
    [
        (put_op(b""), Failure.EMPTY_KEY),
        (range_op(b""), Failure.EMPTY_KEY),
        (delete_op(b""), Failure.EMPTY_KEY),
        (put_op(b"k", b"v", ignore_value=True), Failure.VALUE_PROVIDED),
        (put_op(b"k", b"", ignore_lease=True, lease=1), Failure.LEASE_PROVIDED),
        (put_op(b"k", b"", ignore_lease=True, ignore_value=True), None),
        (RequestOp(), Failure.KEY_NOT_FOUND),
        (txn_op([], [], [Compare()]), Failure.EMPTY_KEY),
        (txn_op([]), None),
    ],
)
def test_invalid_operations_are_refused_in_success_failure_and_nested_branches(
    op: RequestOp, expected: Failure | None
) -> None:
    assert verdict([op]) is expected
    assert verdict([], [op]) is expected
    assert verdict([txn_op([range_op(b"x")], [op])]) is expected


def test_a_transaction_with_several_errors_reports_them_in_a_fixed_order() -> None:
    """Number of operations, compare keys, then-branch, else-branch, duplicates."""
    many = [put_op(b"")] * 129
    request = TxnRequest(compare=[Compare()], success=many)
    with pytest.raises(RpcError, match="too many operations"):
        check_txn(decoded(request), MAX_OPS)
    request = TxnRequest(compare=[Compare()], success=[RequestOp()])
    with pytest.raises(RpcError, match="key is not provided"):
        check_txn(decoded(request), MAX_OPS)
    request = TxnRequest(success=[put_op(b"k", ignore_value=True)], failure=[put_op(b"")])
    with pytest.raises(RpcError, match="value is provided"):
        check_txn(decoded(request), MAX_OPS)
    request = TxnRequest(success=[put_op(b"k"), put_op(b"k")], failure=[put_op(b"")])
    with pytest.raises(RpcError, match="key is not provided"):
        check_txn(decoded(request), MAX_OPS)


def test_a_range_without_a_key_or_with_an_unknown_sort_option_is_refused() -> None:
    check_range(range_of(RangeRequest(key=b"k", limit=-1, revision=-5)))
    for broken, text in (
        (RangeRequest(), "key is not provided"),
        (RangeRequest(key=b"k", sort_order=9), "invalid sort option"),  # type: ignore[arg-type]  # open enum
        (RangeRequest(key=b"k", sort_target=-1), "invalid sort option"),  # type: ignore[arg-type]  # open enum
    ):
        with pytest.raises(RpcError, match=text):
            check_range(range_of(broken))


def test_a_put_without_a_key_or_with_value_and_ignore_value_is_refused() -> None:
    check_put(put_of(PutRequest(key=b"k")))
    with pytest.raises(RpcError, match="key is not provided"):
        check_put(put_of(PutRequest(value=b"v", ignore_value=True)))
    with pytest.raises(RpcError, match="value is provided"):
        check_put(
            put_of(PutRequest(key=b"k", value=b"v", ignore_value=True, ignore_lease=True, lease=1))
        )


def test_only_flat_transactions_of_ranges_count_as_read_only_or_serializable() -> None:
    read = TxnRequest(success=[range_op(b"k")], failure=[range_op(b"l")])
    assert is_read_only(decoded(TxnRequest()))
    assert is_read_only(decoded(read))
    assert not is_read_only(decoded(TxnRequest(success=[range_op(b"k"), put_op(b"k")])))
    assert not is_read_only(decoded(TxnRequest(failure=[delete_op(b"k")])))
    # A nested one makes it a write, even if it only reads.
    assert not is_read_only(decoded(TxnRequest(success=[txn_op([range_op(b"k")])])))
    assert not is_serializable(decoded(TxnRequest()))
    assert not is_serializable(decoded(read))
    for op in (read.success[0], read.failure[0]):
        op.request_range.serializable = True
    assert is_serializable(decoded(read))


def test_listing_a_transactions_puts_includes_those_nested_at_every_depth() -> None:
    ops = [put_op(b"a"), txn_op([put_op(b"b"), range_op(b"x")], [txn_op([], [put_op(b"c")])])]
    assert [put.key for put in puts_of(decoded(TxnRequest(success=ops)).success)] == [
        b"a",
        b"b",
        b"c",
    ]


@pytest.mark.parametrize("target", [STORE_REVISION, Compare.MOD])
def test_a_store_revision_comparison_is_detected_in_nested_transactions(target) -> None:
    op = txn_op([put_op(b"k")], compare=[Compare(key=b"k"), Compare(key=b"k", target=target)])
    for _ in range(3):
        assert compares_store_revision(decoded(op.request_txn)) == (target == STORE_REVISION)
        op = txn_op([range_op(b"k")], [op])


def test_listing_a_transactions_multi_key_results_skips_single_key_and_count_only_operations() -> (
    None
):
    several = [range_op(b"a", b"z"), delete_op(b"b", b"z", prev_kv=True)]
    others = [range_op(b"k"), delete_op(b"k", prev_kv=True), delete_op(*K_TO_M), put_op(b"k")]
    for option in ({"limit": 1}, {"count_only": True}):
        others += [RequestOp(request_range=RangeRequest(key=b"k", range_end=b"m", **option))]
    lists = lists_of([decoded(TxnRequest(success=others, failure=several))])
    assert [each.key for each in lists] == [b"a", b"b"]


def tree(size: int) -> RequestOp:
    """So many transactions with one operation in each branch, in as few levels as possible."""
    return txn_op([tree((size - 1) // 2)], [tree(size // 2)]) if size else range_op(b"k")


@pytest.mark.parametrize(
    ("make", "most"),
    [(lambda size: txn_op([range_op(b"k")] * size), 10), (tree, 1000)],
    ids=["in one branch", "in all levels together"],
)
def test_a_transaction_one_operation_over_the_limit_is_refused_before_it_is_decoded(
    monkeypatch, make, most
):
    """Etcd bounds each way down alone, which leaves room for millions."""
    finish(checked_in_steps(make(most).request_txn, 10, Budget(STEP)))
    request = make(most + 1).request_txn
    with pytest.raises(RpcError, match="too many operations"):
        check_txn(decoded(request), 10)
    monkeypatch.setattr("pykvd.store.apply.validate.txn_in_steps", None)
    with pytest.raises(RpcError, match="too many operations"):
        finish(checked_in_steps(request, 10, Budget(STEP)))


KEYS = st.sampled_from([b"a", b"b", b"c", b"d"])
OPS = st.recursive(
    st.builds(put_op, KEYS)
    | st.builds(delete_op, KEYS, st.sampled_from([b"", b"\0", b"b", b"c", b"e"])),
    lambda inner: st.builds(txn_op, st.lists(inner, max_size=3), st.lists(inner, max_size=3)),
    max_leaves=8,
)


def touched(ops: list[RequestOp]) -> tuple[list[bytes], list[tuple[bytes, bytes]]]:
    """The same check in pairs, as the rule reads; raises ValueError for a clash."""
    puts: list[bytes] = []
    deletes = [
        (op.request_delete_range.key, op.request_delete_range.range_end)
        for op in ops
        if op.HasField("request_delete_range")
    ]

    def check(keys: list[bytes]) -> None:
        for key in keys:
            covered = (first <= key < end if end else key == first for first, end in deletes)
            if key in puts or any(covered):
                raise ValueError(key)

    for op in ops:
        if op.HasField("request_txn"):
            branches = [touched(op.request_txn.success), touched(op.request_txn.failure)]
            for keys, _ in branches:
                check(keys)
            for keys, ranges in branches:
                puts += keys
                deletes += ranges
    for op in ops:
        if op.HasField("request_put"):
            check([op.request_put.key])
            puts.append(op.request_put.key)
    return puts, deletes


@model_settings(max_examples=100)
@given(st.lists(OPS, max_size=5))
def test_the_duplicate_key_check_agrees_with_a_pairwise_model(ops: list[RequestOp]) -> None:
    try:
        touched(ops)
    except ValueError:
        assert verdict(ops) is DUPLICATE
    else:
        assert verdict(ops) is None
