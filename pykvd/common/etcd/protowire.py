"""Protobuf's wire format, for messages that are read or built without the library.

A field is a tag and a varint, which for bytes and messages is the length of what follows
(protobuf.dev/programming-guides/encoding). Tags are named MESSAGE_FIELD. Those of requests are
ints, to compare with a byte; those of responses are bytes, to join.
"""

from typing import Final

# The field tags of requests are ints, to be compared with a byte of the input.

#: The tag of `key`, which is field 1 of RangeRequest, PutRequest and DeleteRangeRequest.
REQUEST_KEY: Final = 0x0A
RANGE_LIMIT: Final = 0x18
RANGE_REVISION: Final = 0x20
RANGE_SERIALIZABLE: Final = 0x38
PUT_VALUE: Final = 0x12
PUT_LEASE: Final = 0x18
PUT_PREV_KV: Final = 0x20
PUT_IGNORE_VALUE: Final = 0x28
PUT_IGNORE_LEASE: Final = 0x30
DELETE_PREV_KV: Final = 0x18
COMPARE_RESULT: Final = 0x08
COMPARE_TARGET: Final = 0x10
COMPARE_KEY: Final = 0x1A
COMPARE_VERSION: Final = 0x20
COMPARE_CREATE_REVISION: Final = 0x28
COMPARE_MOD_REVISION: Final = 0x30
COMPARE_VALUE: Final = 0x3A
COMPARE_LEASE: Final = 0x40
TXN_COMPARE: Final = 0x0A
TXN_SUCCESS: Final = 0x12
TXN_FAILURE: Final = 0x1A
OP_RANGE: Final = 0x0A
OP_PUT: Final = 0x12
OP_DELETE: Final = 0x1A

# The field tags of responses are bytes, to be joined into the output.

#: The tag of `header`, which is field 1 of every response.
RESPONSE_HEADER: Final = b"\x0a"
HEADER_CLUSTER_ID: Final = b"\x08"
HEADER_MEMBER_ID: Final = b"\x10"
HEADER_REVISION: Final = b"\x18"
HEADER_RAFT_TERM: Final = b"\x20"
#: The tag that `RangeResponse.kvs`, `PutResponse.prev_kv` and `Event.kv` share.
KEY_VALUE: Final = b"\x12"
RANGE_COUNT: Final = b"\x20"
RANGE_STREAM_RESPONSE: Final = b"\x0a"
DELETE_DELETED: Final = b"\x10"
DELETE_PREV_KVS: Final = b"\x1a"
TXN_RESPONSES: Final = b"\x1a"
RESPONSE_RANGE: Final = b"\x0a"
RESPONSE_PUT: Final = b"\x12"
RESPONSE_DELETE: Final = b"\x1a"
RESPONSE_TXN: Final = b"\x22"
#: The tags of `ID` and `TTL` in both LeaseGrantResponse and LeaseKeepAliveResponse.
LEASE_ID_FIELD: Final = b"\x10"
LEASE_TTL_FIELD: Final = b"\x18"
LEASES_LEASE: Final = b"\x12"
LEASE_STATUS_ID: Final = b"\x08"
WATCH_ID: Final = b"\x10"
WATCH_EVENTS: Final = b"\x5a"
EVENT_PREV_KV: Final = b"\x1a"

# Complete encoded fields: a tag followed by the value true, or 1.

RANGE_MORE: Final = b"\x18\x01"
RANGE_COUNT_ONE: Final = b"\x20\x01"
TXN_SUCCEEDED: Final = b"\x10\x01"
WATCH_FRAGMENT: Final = b"\x38\x01"

_BYTES: Final = tuple(bytes((n,)) for n in range(256))
#: The encodings of all varints that take one or two bytes, indexed by value.
SMALL_VARINTS: Final = _BYTES[:128] + tuple(
    low + high for high in _BYTES[1:128] for low in _BYTES[128:]
)
#: The first two bytes of the varints that take three or more, indexed by the value's lowest 14
#: bits.
LOW_VARINTS: Final = tuple(low + high for high in _BYTES[128:] for low in _BYTES[128:])


def varint(number: int) -> bytes:
    """Encode a varint; a negative int64 takes ten bytes."""
    high = number >> 14
    if not high:
        return SMALL_VARINTS[number]
    if not high >> 14:
        return LOW_VARINTS[number & 0x3FFF] + SMALL_VARINTS[high]
    number &= (1 << 64) - 1
    out = b""
    while number >> 14:
        out += LOW_VARINTS[number & 0x3FFF]
        number >>= 14
    return out + SMALL_VARINTS[number]


def delimited(tag: bytes, body: bytes) -> bytes:
    """Encode a field of bytes or of a message."""
    return tag + varint(len(body)) + body


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Decode the varint at `offset`; returns it and the offset after it. Raises IndexError."""
    byte = data[offset]
    if byte < 128:
        return byte, offset + 1
    value = byte & 127
    shift = 7
    while True:
        offset += 1
        byte = data[offset]
        value |= (byte & 127) << shift
        if byte < 128:
            return value, offset + 1
        shift += 7


def skip_field(data: bytes, offset: int) -> int:
    """The end of the field that begins at `offset`. Raises ValueError for a group."""
    tag, offset = read_varint(data, offset)
    match tag & 7:
        case 0:
            return read_varint(data, offset)[1]
        case 1:
            return offset + 8
        case 2:
            length, offset = read_varint(data, offset)
            return offset + length
        case 5:
            return offset + 4
    raise ValueError(f"wire type {tag & 7}")
