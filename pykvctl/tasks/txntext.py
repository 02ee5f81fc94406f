"""The language of transactions: compare lines and request lines.

Compares read `TARGET("KEY") OP "VALUE"`, requests are put, get and del with their flags.
"""

import re

from pykvctl.commands.delete import delete, delete_request
from pykvctl.commands.get import get, range_request
from pykvctl.commands.put import put, put_request
from pykvctl.errors import CommandError, ExitCode
from pykvctl.options.command import Command
from pykvctl.terminal.words import split_words
from pykvd.common.flags.commands import FlagError
from pykvd.common.gotext.numbers import parse_int
from pykvd.common.gotext.quoting import quote, unquote
from pykvd.pb import rpc_pb2 as rpc

_QUOTED = r'"((?:[^"\\]|\\.)*)"'
_OPERANDS = (
    re.compile(rf"\s*{_QUOTED}"),
    re.compile(r"\)\s*([^\s]+)"),
    re.compile(rf"\s*{_QUOTED}"),
)
_RESULTS = {
    "=": rpc.Compare.EQUAL,
    "!=": rpc.Compare.NOT_EQUAL,
    ">": rpc.Compare.GREATER,
    "<": rpc.Compare.LESS,
}
_TARGETS = {
    "ver": rpc.Compare.VERSION,
    "version": rpc.Compare.VERSION,
    "c": rpc.Compare.CREATE,
    "create": rpc.Compare.CREATE,
    "m": rpc.Compare.MOD,
    "mod": rpc.Compare.MOD,
    "val": rpc.Compare.VALUE,
    "value": rpc.Compare.VALUE,
    "lease": rpc.Compare.LEASE,
}
#: Flags of put, get and del that a transaction refuses: it has its own compares, and one output.
_NOT_IN_A_TXN = frozenset({"if_absent", "if_value", "raw"})


class TxnTextError(CommandError):
    """A line of `txn` input that is neither a valid compare nor a valid request."""

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.INVALID_INPUT)


class UnknownOperatorError(CommandError):
    """A compare with an unknown operator; the exit status is that of etcdctl's crash on it."""

    def __init__(self, line: str, operator: str) -> None:
        text = f"malformed comparison: {line} (unknown operator {operator})"
        super().__init__(text, ExitCode.BAD_CONNECTION)


def parse_compare(line: str) -> rpc.Compare:
    """The compare that a line describes."""
    name, parenthesis, rest = line.partition("(")
    if not parenthesis:
        raise TxnTextError(f"malformed comparison: {line}")
    key, operator, value = _operands(line, name, rest)
    target = _TARGETS.get(name)
    if target is None:
        raise TxnTextError(f"malformed comparison: {line} (unknown target {name})")
    compare = rpc.Compare(target=target, key=key)
    try:
        _set_value(compare, value)
    except ValueError:
        raise TxnTextError(f"invalid txn compare request: {line}") from None
    if operator not in _RESULTS:
        raise UnknownOperatorError(line, operator)
    compare.result = _RESULTS[operator]
    return compare


def _operands(line: str, name: str, rest: str) -> tuple[bytes, str, bytes]:
    """Key, operator and value; TxnTextError shows how much of them was understood."""
    found: list[str] = []
    position = 0
    for pattern in _OPERANDS:
        match = pattern.match(rest, position)
        if match is None:
            break
        found.append(match[1])
        position = match.end()
    texts = found + [""] * (len(_OPERANDS) - len(found))
    try:
        key, value = (unquote(texts[i].encode("utf-8", "surrogateescape")) for i in (0, 2))
    except ValueError:
        key = b""
        value = b""
        found = []
    if len(found) < len(_OPERANDS):
        raise TxnTextError(
            f"malformed comparison: {line}; got {name}({quote(key)}) {texts[1]} {quote(value)}"
        )
    if unread := rest[position:].strip():
        raise TxnTextError(
            f"malformed comparison: {line} (unexpected {quote(unread)}; write one condition a "
            "line, all of them must hold)"
        )
    return key, texts[1], value


def _set_value(compare: rpc.Compare, value: bytes) -> None:
    """Set the compare's value field that fits its target; raises ValueError for a bad number."""
    text = value.decode("utf-8", "surrogateescape")
    if compare.target == rpc.Compare.VALUE:
        compare.value = value
    elif compare.target == rpc.Compare.LEASE:
        compare.lease = parse_int(text, 16)
    elif compare.target == rpc.Compare.VERSION:
        compare.version = parse_int(text)
    elif compare.target == rpc.Compare.CREATE:
        compare.create_revision = parse_int(text)
    else:
        compare.mod_revision = parse_int(text)


def parse_operation(line: str) -> rpc.RequestOp:
    """The request that a line describes."""
    words = split_words(line)
    if len(words) < 2:
        raise TxnTextError(f"invalid txn compare request: {line}")
    matching = [c for c in (put, get, delete) if c.name.startswith(words[0])]
    if len(matching) != 1:
        raise TxnTextError(f"invalid txn request: {line}")
    try:
        return _operation(matching[0], words[1:], line)
    except FlagError:
        raise TxnTextError(f"invalid txn request: {line}") from None


def _operation(command: Command, words: list[str], line: str) -> rpc.RequestOp:
    parsed = command.read(words)
    if len(parsed.args) > 2:
        raise TxnTextError(
            f"invalid txn request: {line} (too many arguments; put a key or value with blanks in "
            "'single quotes')"
        )
    if refused := _NOT_IN_A_TXN.intersection(parsed.given):
        raise TxnTextError(
            f"invalid txn request: {line} (--{min(refused).replace('_', '-')} cannot be part of a "
            "transaction)"
        )
    flags = {name: value for name, value in parsed.params.items() if name not in _NOT_IN_A_TXN}
    if command is put:
        # Unlike the `put` command, never read a missing value from standard input, which carries
        # the transaction's text.
        return rpc.RequestOp(request_put=put_request(parsed.args, lambda: b"", **flags))
    if command is get:
        del flags["print_value_only"], flags["stream"]
        if flags.pop("at"):
            # Refuse --at: converting its time to a revision takes a separate call, which cannot be
            # part of the transaction.
            raise FlagError("--at cannot be part of a transaction")
        return rpc.RequestOp(request_range=range_request(parsed.args, **flags))
    del flags["is_range"]
    return rpc.RequestOp(request_delete_range=delete_request(parsed.args, **flags))
