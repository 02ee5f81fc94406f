"""Guarded writes: transactions that write one key if comparisons of it hold, or else read it.

Kubernetes, Patroni, Traefik and locks write in this way. `recognise` finds them in the bytes of a
request, and `Applier` runs them nearly as fast as a Put. All other transactions, and other
encodings of the same ones, take the general way (`apply.txn`). Both ways give the same answers,
records and events; a test compares them.
"""

import operator
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from pykvd.mvcc.record import MAIN_SHIFT, parse, read_varint, varint
from pykvd.mvcc.store import Store
from pykvd.pb.rpc_pb2 import Compare, TxnRequest

#: Most comparisons in a guarded write.
MAX_CHECKS: Final = 2

_RELATIONS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: operator.eq,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
    Compare.NOT_EQUAL: operator.ne,
}
#: The tag of the operand, by target.
_OPERANDS = {Compare.VERSION: 0x20, Compare.CREATE: 0x28, Compare.MOD: 0x30, Compare.VALUE: 0x3A}
_VALUE: Final = int(Compare.VALUE)
#: Tags of the expected fields.
_COMPARE: Final = 0x0A
_SUCCESS: Final = 0x12
_KEY: Final = 0x0A
_COMPARED: Final = 0x1A
_PUT: Final = 0x12
_DELETE: Final = 0x1A


#: A comparison of the key: target, relation and operand.
Check = tuple[int, Callable[[Any, Any], bool], int | bytes]


class GuardedWrite:
    """A guarded write."""

    __slots__ = ("checks", "key", "lease", "payload", "reads", "value")

    def __init__(
        self,
        payload: bytes,
        key: bytes,
        value: bytes | None,
        lease: int,
        checks: tuple[Check, ...],
        reads: bool,
    ) -> None:
        #: The request as the client sent it.
        self.payload = payload
        self.key = key
        #: The value to put; None deletes the key.
        self.value = value
        self.lease = lease
        self.checks = checks
        #: Whether the key is read if a comparison does not hold.
        self.reads = reads

    @property
    def message(self) -> TxnRequest:
        """The request as a message, for code that needs more than running it."""
        return TxnRequest.FromString(self.payload)

    def SerializeToString(self) -> bytes:  # noqa: N802
        """As `Message.SerializeToString`."""
        return self.payload


# Recognising


def _field(tag: int, number: int) -> bytes:
    return bytes((tag, number)) if number else b""


#: The bytes before the key of a comparison: target, relation, and the tag after the key.
_COMPARES: Final = {
    _field(0x08, result) + _field(0x10, target): (int(target), relation, tag)
    for result, relation in _RELATIONS.items()
    for target, tag in _OPERANDS.items()
}


def recognise(data: bytes) -> GuardedWrite | None:
    """Recognise a serialized TxnRequest as a guarded write; None for any other.

    It expects each field once, in order and without defaults, as protobuf's libraries write them.
    """
    try:
        key, at = b"", 0
        checks: tuple[Check, ...] = ()
        while data[at] == _COMPARE:
            check, name, at = _recognise_check(data, at + 1)
            if checks and (name != key or len(checks) == MAX_CHECKS):
                return None
            key = name
            checks += (check,)
        # Now `success`: one operation, in it one request, in it the key.
        if data[at] != _SUCCESS:
            return None
        size, at = _number(data, at + 1)
        end, kind = at + size, data[at]
        size, at = _number(data, at + 1)
        if at + size != end or data[at] != _KEY:
            return None
        size, at = _number(data, at + 1)
        name = data[at : at + size]
        at += size
        if not name or (checks and name != key):
            return None
        value, lease = None, 0
        if kind == _PUT:
            value, lease, at = _recognise_put(data, at, end)
        elif kind != _DELETE:
            return None
        reads = at != len(data)
        if at != end or (reads and data[at:] != _reading(size) + name):
            return None
    except (LookupError, ValueError):
        return None
    return GuardedWrite(data, name, value, lease, checks, reads)


def _recognise_check(data: bytes, at: int) -> tuple[Check, bytes, int]:
    """Parse a comparison from its size on; returns it, its key and its end. Raises ValueError."""
    size, at = _number(data, at)
    end, start = at + size, data.index(_COMPARED, at, at + 5)
    target, relation, tag = _COMPARES[data[at:start]]
    size, at = _number(data, start + 1)
    name = data[at : at + size]
    at += size
    if data[at] != tag:
        raise ValueError
    operand: int | bytes
    operand, at = _number(data, at + 1)
    if target == _VALUE:
        start, at = at, at + operand
        operand = data[start:at]
    elif operand >> 63:
        operand -= 1 << 64
    if at != end:
        raise ValueError
    return (target, relation, operand), name, at


def _recognise_put(data: bytes, at: int, end: int) -> tuple[bytes, int, int]:
    """Parse value and lease of a put after its key; returns them and the end. Raises ValueError."""
    value, lease = b"", 0
    if at < end and data[at] == 0x12:
        size, at = _number(data, at + 1)
        value = data[at : at + size]
        at += size
    if at < end and data[at] == 0x18:
        lease, at = _number(data, at + 1)
        lease -= (lease >> 63) << 64
    return value, lease, at


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Parse the varint at `at`; returns it and its end. Raises ValueError if it has extra bytes."""
    number = data[at]
    if number < 128:
        return number, at + 1
    if 0 < data[at + 1] < 128:
        return number & 127 | data[at + 1] << 7, at + 2
    number, end = read_varint(data, at)
    if number >> 64 or not data[end - 1]:
        raise ValueError
    return number, end


@lru_cache(maxsize=256)
def _reading(size: int) -> bytes:
    """The encoding, up to the key, of a `failure` that only reads a key of `size` bytes."""
    head = b"\n" + varint(size)
    head = b"\n" + varint(len(head) + size) + head
    return b"\x1a" + varint(len(head) + size) + head


# Running

_MISSING: Final = (0, 0, 0)
#: `succeeded` and the ResponseOp of a put up to its revision, by the bytes of that revision.
_PUT_DONE: Final = tuple(
    bytes((0x10, 1, 0x1A, width + 5, _PUT, width + 3, 0x0A, width + 1, 0x18)) for width in range(11)
)


def holds(store: Store, write: GuardedWrite) -> bool:
    """Whether every comparison holds now."""
    found: tuple[int, int, int] | None = None
    for target, relation, operand in write.checks:
        if target == _VALUE:
            framed = store.get(write.key)
            # A comparison with the value of a missing key never holds.
            if framed is None or not relation(parse(framed).value, operand):
                return False
            continue
        if found is None:
            record_id, create, version = store.index.find(write.key) or _MISSING
            found = version, create, record_id >> MAIN_SHIFT
        if not relation(found[target], operand):
            return False
    return True


def refused(store: Store, write: GuardedWrite) -> bytes:
    """The answer, without its header, if a comparison does not hold."""
    if not write.reads:
        return b""
    store.ranges += 1
    framed = store.get(write.key)
    found = b"" if framed is None else framed + b" \x01"
    return _response(b"\n", store.revision, found)


def put(revision: int) -> bytes:
    """The answer, without its header, after the key was put at this revision."""
    text = varint(revision)
    return _PUT_DONE[len(text)] + text


def deleted(revision: int, *, existed: bool) -> bytes:
    """The answer, without its header, after deleting the key, which may not have existed."""
    return b"\x10\x01" + _response(b"\x1a", revision, b"\x10\x01" if existed else b"")


def _response(tag: bytes, revision: int, body: bytes) -> bytes:
    """A ResponseOp: the kind's tag, its header with the revision alone, and the rest."""
    text = varint(revision)
    body = b"\n%c\x18%b%b" % (len(text) + 1, text, body)
    body = tag + varint(len(body)) + body
    return b"\x1a" + varint(len(body)) + body
