"""Requests decoded from their bytes are those that protobuf parses, and have the same effect."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.protowire import delimited, varint
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.decoding import decode_put
from pykvd.store.mvcc.operations import CONVERTERS
from tests.harness.models import model_settings
from tests.unit.store.apply.decoding import DECODERS, check_decoding, fields
from tests.unit.store.apply.histories import (
    Entry,
    auth_entries,
    compares,
    deletes,
    entries,
    is_valid,
    keys,
    puts,
)
from tests.unit.store.apply.machine import Machine, decode_txn, delete_op, put_op, range_op
from tests.unit.store.apply.states import ROOT_EXISTS, begin, state

if TYPE_CHECKING:
    from pykvd.store.mvcc.store import KeyEvent

Compare = rpc.Compare
OPERANDS = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}


def compare(key: bytes, target: int, operand: int | bytes, result: int = Compare.EQUAL) -> Any:
    found = Compare(key=key, target=target, result=result)  # type: ignore[arg-type]
    setattr(found, OPERANDS[target], operand)  # type: ignore[index]
    return found


# What is drawn: mostly everyday transactions, and ones that are nearly so.

targets = st.sampled_from(list(OPERANDS))
numbers = st.one_of(st.integers(0, 12), st.sampled_from((-1, 127, 128, 1 << 40, -(1 << 63))))
values = st.sampled_from((b"", b"1", b"2", b"v" * 130))


@st.composite
def everyday(draw: st.DrawFn) -> rpc.TxnRequest:
    key = draw(keys)

    def one_compare() -> Any:
        target = draw(targets)
        operand = draw(values if target == Compare.VALUE else numbers)
        return compare(key, target, operand, draw(st.integers(0, 3)))

    checks = [one_compare() for _ in range(draw(st.sampled_from((0, 1, 1, 1, 2, 2, 3))))]
    write = put_op(key, draw(values), lease=draw(st.sampled_from((0, 0, 0, 7, -8))))
    if draw(st.integers(0, 2)) == 0:
        write = delete_op(key)
    otherwise = [range_op(key)] if draw(st.booleans()) else []
    request = rpc.TxnRequest(compare=checks, success=[write], failure=otherwise)
    odd: dict[int, Any] = {
        0: lambda: request.success.append(rpc.RequestOp(request_put=draw(puts()))),
        1: lambda: request.failure.append(rpc.RequestOp(request_delete_range=draw(deletes))),
        2: lambda: request.compare.append(draw(compares())),
        3: lambda: request.success[0].request_put.MergeFrom(draw(puts())),
        4: lambda: request.success[0].request_delete_range.MergeFrom(draw(deletes)),
    }
    odd.get(draw(st.integers(0, 20)), lambda: None)()
    return request


txn_entries = st.tuples(st.just(Command.TXN), everyday().filter(is_valid))
logs = st.one_of(
    st.lists(st.one_of(txn_entries, txn_entries, entries), min_size=8, max_size=25),
    st.lists(
        st.one_of(
            st.builds(lambda entry, caller: (*entry, caller), txn_entries, st.none()), auth_entries
        ),
        min_size=8,
        max_size=25,
    ).map(lambda log: [*ROOT_EXISTS, *log]),
)


class Watched(Machine):
    """A state machine that notes its events."""

    def __init__(self) -> None:
        super().__init__()
        self.events: list[tuple[int, bytes, int, bytes]] = []
        self.applier.listeners.append(self._note)

    def _note(self, revision: int, events: "list[KeyEvent]") -> None:
        self.events += [(revision, each.key, each.record_id, each.framed) for each in events]

    def run(self, log: Iterable[Entry]) -> tuple[object, ...]:
        begin(self)
        answers = [self.apply(*entry) for entry in log]
        store = self.disk.store
        return answers, self.events, (store.puts, store.deletes, store.ranges), state(self)


def direct(entry: Entry) -> tuple[Command, Any, Identity | None]:
    """The entry as a member that finds it in its log runs it."""
    command, request, *caller = entry
    if decode := DECODERS.get(type(request)):
        request = decode(request.SerializeToString())
    return command, request, caller[0] if caller else None


@model_settings(max_examples=60)
@given(log=logs)
def test_requests_from_the_custom_decoder_apply_the_same_as_protobuf_messages(
    log: list[Entry],
) -> None:
    one, other = Watched(), Watched()
    try:
        assert one.run(map(direct, log)) == other.run(log)
    finally:
        one.close()
        other.close()


@st.composite
def payloads(draw: st.DrawFn) -> bytes:
    """Serialized transactions, some of them changed in a few bytes."""
    data = bytearray(draw(everyday()).SerializeToString())
    for _ in range(draw(st.sampled_from((0, 0, 1, 2)))):
        start = draw(st.integers(0, len(data)))
        end = draw(st.integers(start, min(start + 3, len(data))))
        data[start:end] = draw(st.binary(max_size=3))
    return bytes(data)


@model_settings(max_examples=500)
@given(data=payloads())
def test_mutated_transaction_bytes_are_decoded_as_by_protobuf(data: bytes) -> None:
    check_decoding(rpc.TxnRequest, data)


#: Varints at the limits of each length, with needless bytes, too long, and cut short.
VARINTS = [
    *map(varint, (0, 1, 2, 3, 100, 127, 128, 16383, 16384, 1 << 21, 1 << 32, (1 << 63) - 1, -1)),
    *(b"\x81\x00", b"\x81\x80\x00", b"\xff" * 9 + b"\x02", b"\x80" * 10 + b"\x01", b"\x80"),
]


def test_every_field_is_decoded_as_by_protobuf() -> None:
    """Each tag with each varint, before and after other fields, alone and in a transaction."""
    key, mod = b"\x0a\x01k", b"\x10\x02\x1a\x01k\x30\x07"
    for tag in (each for each in range(0x72) if each & 7 in (0, 2)):
        for field in (b"%c%b%b" % (tag, each, rest) for each in VARINTS for rest in (b"", b"x")):
            for data in (key + field, field + key):
                for kind in DECODERS:
                    check_decoding(kind, data)
            for op_tag in (b"\x0a", b"\x12", b"\x1a"):
                op = delimited(op_tag, key + field)
                check_decoding(rpc.TxnRequest, delimited(b"\x12", op) + delimited(b"\x1a", op + op))
                check_decoding(rpc.TxnRequest, delimited(b"\x1a", op))
            for data in (mod + field, field + mod):
                check_decoding(rpc.TxnRequest, delimited(b"\x0a", data))


@pytest.mark.parametrize("size", [1, 127, 128, 16_383, 16_384, 1 << 21])
def test_puts_with_keys_and_values_of_any_length_are_decoded_correctly(size: int) -> None:
    request = rpc.PutRequest(key=b"k" * size, value=bytes(size))
    assert decode_put(request.SerializeToString()).message == request


def test_truncated_transactions_are_decoded_as_by_protobuf() -> None:
    whole = rpc.TxnRequest(compare=[MOD], success=[put_op(LONG, LONG)]).SerializeToString()
    for size in range(len(whole)):
        check_decoding(rpc.TxnRequest, whole[:size])


KEY, LONG = b"/registry/pods/default/web-0", b"k" * 200
MOD = compare(KEY, Compare.MOD, 1234)


@pytest.mark.parametrize(
    "request_",
    [
        rpc.TxnRequest(success=[put_op(KEY)]),
        rpc.TxnRequest(compare=[MOD], success=[put_op(KEY, b"v" * 5000)]),
        rpc.TxnRequest(compare=[MOD], success=[put_op(KEY, lease=-5)], failure=[range_op(KEY)]),
        rpc.TxnRequest(compare=[MOD], success=[delete_op(KEY)], failure=[range_op(KEY)]),
        rpc.TxnRequest(compare=[compare(KEY, Compare.CREATE, 0)], success=[put_op(KEY)]),
        rpc.TxnRequest(
            compare=[compare(LONG, Compare.VALUE, LONG), compare(LONG, Compare.VERSION, 1, 3)],
            success=[put_op(LONG, b"")],
            failure=[range_op(LONG)],
        ),
    ],
    ids=["put", "guarded", "update", "delete", "create", "long"],
)
def test_common_transactions_convert_back_to_the_same_message(request_: rpc.TxnRequest) -> None:
    request = decode_txn(request_.SerializeToString())
    assert request.single_keys
    assert fields(CONVERTERS[rpc.TxnRequest](request.message)) == fields(request)
    assert request.message.success == request_.success
    assert request.message.failure == request_.failure
