"""Requests made from words: ranges, transactions, watches."""

import pytest

from pykvctl.commands.watch import RangeConflictError, read_order
from pykvctl.connection.attempts import request_error
from pykvctl.connection.endpoints import parse_endpoint
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.tasks.guarded_writer import is_too_large
from pykvctl.tasks.txntext import parse_compare, parse_operation
from pykvctl.terminal.words import split_words
from pykvd.client import errors
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc


def test_an_empty_key_with_prefix_or_from_key_selects_all_keys() -> None:
    assert key_range(b"", prefix=True) == (b"\0", b"\0")
    assert key_range(b"", from_key=True) == (b"\0", b"\0")
    assert key_range(b"a", b"b") == (b"a", b"b")


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("put k v", ["put", "k", "v"]),
        ("  put\tk  ", ["put", "k"]),
        (r'put "quoted key" "a \"b\" \x01"', ["put", "quoted key", 'a "b" \x01']),
        (r"put 'it \n is' ''", ["put", r"it \n is", ""]),
        ("put a\"b c'd", ["put", 'a"b', "c'd"]),
        ("", []),
    ],
)
def test_interactive_input_lines_are_split_into_words_honouring_quotes_and_escapes(
    line: str, words: list[str]
) -> None:
    assert split_words(line) == words


def test_txn_comparisons_are_parsed_into_compare_messages() -> None:
    assert parse_compare('mod("key1") > "7"') == rpc.Compare(
        target=rpc.Compare.MOD, result=rpc.Compare.GREATER, key=b"key1", mod_revision=7
    )
    assert parse_compare(r'val("k\x00")!="v"'.replace("!=", " != ")) == rpc.Compare(
        target=rpc.Compare.VALUE, result=rpc.Compare.NOT_EQUAL, key=b"k\0", value=b"v"
    )
    assert parse_compare('lease("k") = "a0"').lease == 0xA0


@pytest.mark.parametrize(
    ("line", "text", "status"),
    [
        ("bogus", "malformed comparison: bogus", 3),
        ('mod("a") > 0', 'malformed comparison: mod("a") > 0; got mod("a") > ""', 3),
        ('mod(a) > "0"', 'malformed comparison: mod(a) > "0"; got mod("")  ""', 3),
        ('size("a") > "0"', 'malformed comparison: size("a") > "0" (unknown target size)', 3),
        ('mod("a") > "x"', 'invalid txn compare request: mod("a") > "x"', 3),
        ('mod("a") >> "0"', 'malformed comparison: mod("a") >> "0" (unknown operator >>)', 2),
    ],
)
def test_an_invalid_txn_comparison_fails_with_the_expected_error_and_exit_code(
    line: str, text: str, status: int
) -> None:
    with pytest.raises(CommandError) as caught:
        parse_compare(line)
    assert (str(caught.value), caught.value.exit_code) == (text, status)


def test_txn_operations_accept_the_flags_of_put_get_and_del() -> None:
    put = parse_operation("put k v --prev-kv").request_put
    assert (put.key, put.value, put.prev_kv) == (b"k", b"v", True)
    get = parse_operation("get --prefix k --keys-only").request_range
    assert (get.key, get.range_end, get.keys_only) == (b"k", b"l", True)
    delete = parse_operation("del a b").request_delete_range
    assert (delete.key, delete.range_end) == (b"a", b"b")


@pytest.mark.parametrize(
    ("line", "text", "status"),
    [
        ("put", "invalid txn compare request: put", 3),
        ("foo bar", "invalid txn request: foo bar", 3),
        ("get a --bogus", "invalid txn request: get a --bogus", 3),
        ("put k", "put command needs 1 argument and input from stdin or 2 arguments", 128),
    ],
)
def test_an_invalid_txn_operation_fails_with_the_expected_error_and_exit_code(
    line: str, text: str, status: int
) -> None:
    with pytest.raises(CommandError) as caught:
        parse_operation(line)
    assert (str(caught.value), caught.value.exit_code) == (text, status)


def test_watch_arguments_are_split_into_keys_and_a_command() -> None:
    order = read_order(["a", "b", "echo", "x"], 2, {})
    assert (order.keys, order.command) == (["a", "b"], ["echo", "x"])
    order = read_order(["echo"], 0, {"ETCDCTL_WATCH_KEY": "a"})
    assert (order.keys, order.command) == (["a"], ["echo"])
    with pytest.raises(RangeConflictError):
        read_order(["a", "b"], None, {}).request(prefix=True, rev=0, prev_kv=False, progress=False)


@pytest.mark.parametrize(
    ("args", "dash", "environ", "text"),
    [
        ([], None, {}, "bad number of arguments"),
        (["a"], 1, {}, "bad number of arguments (found separator --, but no commands)"),
        (
            ["a"],
            None,
            {"ETCDCTL_WATCH_KEY": "b"},
            "bad number of arguments (found conflicting environment key)",
        ),
        (
            [],
            None,
            {"ETCDCTL_WATCH_RANGE_END": "w3"},
            'ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END="w3"',
        ),
    ],
)
def test_invalid_watch_arguments_raise_the_expected_error_text(
    args: list[str], dash: int | None, environ: dict[str, str], text: str
) -> None:
    with pytest.raises(BadArgumentsError) as caught:
        read_order(args, dash, environ)
    assert str(caught.value) == text


@pytest.mark.parametrize(
    ("text", "target", "tls"),
    [
        ("127.0.0.1:2379", "127.0.0.1:2379", None),
        (":2379", "localhost:2379", None),
        ("http://h:1", "h:1", False),
        ("https://[::1]:1/", "[::1]:1", True),
        ("unix:///run/s", "unix:/run/s", None),
        ("unixs://localhost:1", "unix:localhost:1", True),
    ],
)
def test_an_endpoint_is_parsed_into_its_target_and_tls_setting(
    text: str, target: str, tls: bool | None
) -> None:
    endpoint = parse_endpoint(text)
    assert (endpoint.text, endpoint.target, endpoint.tls) == (text, target, tls)


def test_a_pykvctl_request_error_still_matches_the_class_of_the_client_error_it_wraps():
    for kind in set(errors.BY_TEXT.values()):
        assert request_error(kind()).is_a(kind)
    for code in Code:
        error = errors.from_status(code, "another text")
        assert request_error(error).is_a(type(error))


def test_only_request_size_and_op_count_errors_are_classified_as_too_large():
    of_grpc = errors.ResourceExhausted("grpc: received message larger than max (2 vs. 1)")
    for error in (errors.TooManyOps(), errors.RequestTooLarge(), of_grpc):
        assert is_too_large(request_error(error))
    for error in (errors.NoSpace(), errors.LeaseTTLTooLarge(), errors.Unavailable("large-host")):
        assert not is_too_large(request_error(error))
