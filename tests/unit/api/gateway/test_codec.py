"""JSON and back, with protobuf's own json_format as the oracle."""

import json
import re
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.api.gateway.codec import JsonError, codec, load, unique_fields
from pykvd.common.etcd.nesting import MAX_MESSAGE_DEPTH
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import model_settings
from tests.unit.api.gateway.messages import DESCRIPTORS, REQUESTS, json_near, messages


def read_or_reason(name: str, text: str) -> Message | str:
    try:
        return read(name, text)
    except JsonError as error:
        return str(error)


ANY_MESSAGE = st.sampled_from(sorted(DESCRIPTORS)).flatmap(lambda name: messages(DESCRIPTORS[name]))
ANY_JSON = st.sampled_from(REQUESTS).flatmap(
    lambda name: st.tuples(st.just(name), json_near(DESCRIPTORS[name]))
)

#: What Python's json_format lets through: lists and texts for messages (it iterates over them),
#: noise in base64, a field under both of its names, a truth value or a fraction for an enum.
LAXER = re.compile(
    r'message field \w+: [\["]|bytes field|duplicate field'
    r'|enum field \w+: (true|false|"-?(\d+\.\d*[1-9]|[\d.]+E-\d+)")$'
)


def read(name: str, text: str) -> Message:
    (value,) = load(text.encode())
    return codec(DESCRIPTORS[name]).parse(value)


@model_settings(max_examples=100)
@given(ANY_MESSAGE)
def test_written_json_equals_the_output_of_protobufs_json_format(message: Message) -> None:
    text = codec(message.DESCRIPTOR).text(message)
    oracle = json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert json.loads(text) == oracle
    assert list(json.loads(text)) == list(oracle)


@model_settings(max_examples=100)
@given(ANY_MESSAGE)
def test_a_message_written_as_json_parses_back_to_the_same_message(message: Message) -> None:
    own = codec(message.DESCRIPTOR)
    (value,) = load(own.text(message).encode())
    assert own.parse(value) == message


@model_settings(max_examples=100)
@given(ANY_MESSAGE)
def test_json_with_lower_camel_case_field_names_is_parsed(message: Message) -> None:
    (value,) = load(json_format.MessageToJson(message).encode())
    assert codec(message.DESCRIPTOR).parse(value) == message


@model_settings(max_examples=300)
@given(ANY_JSON)
@example(("etcdserverpb.AlarmRequest", {"action": 0.5}))
@example(("etcdserverpb.AlarmRequest", {"action": -1.5e-20}))
@example(("etcdserverpb.RangeRequest", {"sortTarget": True}))
@pytest.mark.filterwarnings("ignore:Bool value:FutureWarning")  # of json_format itself
def test_gateway_parses_json_like_protobufs_json_format_except_input_that_go_rejects(
    case: tuple[str, Any],
) -> None:
    """What it accepts we accept, and alike, but for what Go refuses too."""
    name, value = case
    kind = codec(DESCRIPTORS[name]).message_type
    try:
        oracle = json_format.ParseDict(value, kind(), ignore_unknown_fields=True)
    except (json_format.ParseError, TypeError, AttributeError):
        return
    found = read_or_reason(name, json.dumps(value))
    assert LAXER.search(found) if isinstance(found, str) else found == oracle


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('"Zm9v"', b"foo"),
        ('"Zm8="', b"fo"),
        ('"Zm8"', b"fo"),
        ('"-_8="', b"\xfb\xff"),
        ('"-_8"', b"\xfb\xff"),
        ('"+/8="', b"\xfb\xff"),
        ('"Zm9v\\r\\nZm9v"', b"foofoo"),
        ('""', b""),
        ("null", b""),
    ],
)
def test_bytes_fields_are_parsed_from_each_accepted_base64_form(text: str, key: bytes) -> None:
    message = read("etcdserverpb.PutRequest", f'{{"key":{text}}}')
    assert message == rpc.PutRequest(key=key)


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("5", 5),
        ('"5"', 5),
        ("1.0", 1),
        ("1e2", 100),
        ('"1e2"', 100),
        ("-1", -1),
        ("9223372036854775807", (1 << 63) - 1),
        ('"9223372036854775807"', (1 << 63) - 1),
        ("9007199254740993.0", 9007199254740993),
        ("null", 0),
    ],
)
def test_integer_fields_are_parsed_from_each_accepted_json_form(text: str, number: int) -> None:
    message = read("etcdserverpb.RangeRequest", f'{{"limit":{text}}}')
    assert message == rpc.RangeRequest(limit=number)


@pytest.mark.parametrize(
    ("text", "order"),
    [('"DESCEND"', 2), ("2", 2), ("77", 77), ('"descend"', 0), ('"2"', 0), ('"NOPE"', 0)],
)
def test_enum_fields_are_parsed_from_each_accepted_json_form(text: str, order: int) -> None:
    message = read("etcdserverpb.RangeRequest", f'{{"sort_order":{text}}}')
    assert message == rpc.RangeRequest(sort_order=order)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "text",
    [
        '{"key":5}',
        '{"key":"not base64!"}',
        '{"key":"Zm9v+_"}',
        '{"key":"Zm9v="}',
        '{"key":"Z"}',
        '{"key":["Zm9v"]}',
        '{"limit":1.5}',
        '{"limit":"1.5"}',
        '{"limit":"abc"}',
        '{"limit":" 1"}',
        '{"limit":true}',
        '{"limit":9223372036854775808}',
        '{"limit":1e999999999}',
        '{"limit":' + "1" * 10_000 + "}",
        '{"limit":{}}',
        '{"serializable":"true"}',
        '{"serializable":1}',
        '{"sort_order":1.5}',
        '{"sort_order":true}',
        '{"sort_order":4294967296}',
        '{"key":"YQ==","key":"Yg=="}',
        '{"range_end":"YQ==","rangeEnd":"Yg=="}',
        "null",
        "[]",
        "5",
        '"text"',
    ],
)
def test_invalid_json_field_values_raise_json_error(text: str) -> None:
    with pytest.raises(JsonError):
        read("etcdserverpb.RangeRequest", text)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("TxnRequest", '{"success":{}}'),
        ("TxnRequest", '{"success":[null]}'),
        ("TxnRequest", '{"success":[5]}'),
        ("TxnRequest", '{"success":[{"request_put":{},"request_range":{}}]}'),
        ("MemberAddRequest", '{"peerURLs":["\\ud800"]}'),
        ("MemberAddRequest", '{"peerURLs":[5]}'),
    ],
)
def test_json_with_an_invalid_message_structure_raises_json_error(name: str, text: str) -> None:
    with pytest.raises(JsonError):
        read(f"etcdserverpb.{name}", text)


@pytest.mark.parametrize(
    "body",
    [
        b"{",
        b"{}}"[2:],
        b"{'key':1}",
        b'{"key":NaN}',
        b'{"key":Infinity}',
        b"\xff",
        b"\xef\xbb\xbf{}",
        b'{"a":"\x01"}',
        b"[" * 100_000,
        b"[" + b"{}," * 100_000 + b"{}]",
        b'{"a":' * 100_000,
        b"{,}",
    ],
)
def test_a_body_that_is_not_json_is_refused(body: bytes) -> None:
    with pytest.raises(JsonError):
        list(load(body))


@given(st.binary(max_size=40))
def test_random_bytes_are_either_parsed_as_json_or_refused(body: bytes) -> None:
    try:
        values = list(load(body))
    except JsonError:
        return
    assert all(json.loads(json.dumps(value, default=float)) is not ... for value in values)


@pytest.mark.parametrize("number", ["1e99999999999999999999999", "-1.5E-99999999999999999999999"])
@pytest.mark.parametrize("field", ["limit", "unknown"])
def test_huge_exponents_are_refused(number: str, field: str) -> None:
    with pytest.raises(JsonError, match=f"number out of range: {number}"):
        read("etcdserverpb.RangeRequest", f'{{"{field}":{number}}}')


def nested_transactions(count: int) -> str:
    return '{"success":[{"requestTxn":' * count + "{}" + "}]}" * count


def test_json_nested_up_to_the_protobuf_depth_limit_is_accepted() -> None:
    deepest = (MAX_MESSAGE_DEPTH - 1) // 2
    message = read("etcdserverpb.TxnRequest", nested_transactions(deepest))
    assert rpc.TxnRequest.FromString(message.SerializeToString()) == message


@pytest.mark.parametrize("count", [MAX_MESSAGE_DEPTH // 2, 100, 300, 1000, 10_000])
def test_messages_nested_beyond_the_depth_limit_are_refused(count: int) -> None:
    with pytest.raises(JsonError, match=f"max recursion depth of {MAX_MESSAGE_DEPTH} messages"):
        read("etcdserverpb.TxnRequest", nested_transactions(count))


class CountedName(str):
    """A name in a JSON object that counts how often it is compared."""

    __slots__ = ()
    compared = 0
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        CountedName.compared += 1
        return str.__eq__(self, other)


def comparisons(size: int) -> int:
    CountedName.compared = 0
    pairs = [(CountedName(f"name{number}"), 1) for number in range(size)]
    with pytest.raises(JsonError, match=f'duplicate field "name{size - 1}"'):
        unique_fields([*pairs, (CountedName(f"name{size - 1}"), 1)])
    return CountedName.compared


def test_the_check_for_duplicate_fields_takes_linear_time() -> None:
    assert comparisons(2000) < 2.5 * comparisons(1000) + 10


def test_unknown_fields_are_ignored() -> None:
    message = read("etcdserverpb.PutRequest", '{"key":"YQ==","nope":{"a":[1,null]},"Key":5}')
    assert message == rpc.PutRequest(key=b"a")


def test_a_body_with_several_json_values_yields_each_value() -> None:
    assert list(load(b' {"a":1}\n{"b":2} ')) == [{"a": 1}, {"b": 2}]
    assert list(load(b" \n")) == []


@pytest.mark.parametrize("values", [("Yg==", None), (None, "Yg=="), (None, None), ("Yg==", "Yg==")])
def test_a_json_field_given_in_both_snake_case_and_camel_case_is_refused(
    values: tuple[str | None, ...],
) -> None:
    """As by etcd 3.7, also if one of the values is null."""
    text = json.dumps(dict(zip(("range_end", "rangeEnd"), values, strict=True)))
    assert read_or_reason("etcdserverpb.RangeRequest", text) == 'proto: duplicate field "rangeEnd"'
