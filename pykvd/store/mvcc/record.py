"""Records of the store: their ids and their encoding.

Every change of a key is one record. Its id is an int that sorts by revision and includes flags, so
that loading a store rarely needs to parse a value:

    main revision << 32 | sub << 3 | FRESH << 2 | LEASED << 1 | TOMBSTONE

A record's value is a serialized `mvccpb.KeyValue` already framed as field 2 of its parent: that
is `RangeResponse.kvs`, `PutResponse.prev_kv` and `Event.kv` alike, so most replies are a join of
stored bytes. A tombstone has a KeyValue with only the key, as in etcd.
"""

from collections.abc import Sequence
from operator import add
from typing import Final

from pykvd.common.etcd.protowire import KEY_VALUE, LOW_VARINTS, SMALL_VARINTS, read_varint, varint

TOMBSTONE: Final = 1
LEASED: Final = 2
#: The flag in a record's id which says that the record created its key: version 1 and
#: create_revision == mod_revision.
FRESH: Final = 4
FLAGS: Final = TOMBSTONE | LEASED | FRESH

MAIN_SHIFT: Final = 32
SUB_SHIFT: Final = 3
#: Bytes of an id as an LMDB key; big endian, so that byte order is revision order.
ID_BYTES: Final = 12

_VALUE_TAG: Final = 0x2A
#: If key and value together are below this size, the record's length can be looked up in the table
#: `SMALL_VARINTS`.
_SHORT: Final = (1 << 14) - 64


def record_name(record_id: int) -> str:
    """Name a record for error messages, by its revision and its position in that revision."""
    return f"record {record_id >> MAIN_SHIFT}.{(record_id & (1 << MAIN_SHIFT) - 1) >> SUB_SHIFT}"


def encode_key_value(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> bytes:
    """Serialize a KeyValue with fields in number order, framed as field 2."""
    mod_text = varint(mod)
    create_text = mod_text if create == mod else varint(create)
    key_size = len(key)
    size = len(value)
    tail = b"0" + varint(lease) if lease else b""
    if size and key_size + size < _SHORT and version < _SHORT:
        # Fast path for most puts: looking the varints up in the table saves four calls.
        head = b"\n%b%b\x10%b\x18%b %b*%b" % (
            SMALL_VARINTS[key_size],
            key,
            create_text,
            mod_text,
            SMALL_VARINTS[version],
            SMALL_VARINTS[size],
        )
        return b"".join((KEY_VALUE, SMALL_VARINTS[len(head) + size + len(tail)], head, value, tail))
    head = b"\n%b%b\x10%b\x18%b %b" % (
        varint(key_size),
        key,
        create_text,
        mod_text,
        varint(version),
    )
    if size:
        head += b"*" + varint(size)
    return b"".join((KEY_VALUE, varint(len(head) + size + len(tail)), head, value, tail))


def encode_key(key: bytes, create: int, mod: int, version: int) -> bytes:
    """Encode a KeyValue without value and lease, in half the time of `encode_key_value`."""
    size = len(key)
    if mod >> 28 or version >> 7 or size >> 13:
        return encode_key_value(key, create, mod, version, b"", 0)
    mod_text = (
        SMALL_VARINTS[mod]
        if mod < 1 << 14
        else LOW_VARINTS[mod & 0x3FFF] + SMALL_VARINTS[mod >> 14]
    )
    create_text = mod_text if create == mod else varint(create)
    return b"\x12%b\n%b%b\x10%b\x18%b %c" % (
        SMALL_VARINTS[(7 if size > 127 else 6) + size + len(create_text) + len(mod_text)],
        SMALL_VARINTS[size],
        key,
        create_text,
        mod_text,
        version,
    )


def encode_tombstones(keys: Sequence[bytes]) -> list[bytes]:
    """The records of deletions: framed KeyValues with only the keys."""
    sizes = list(map(len, keys))
    heads = {size: _tombstone_head(size) for size in set(sizes)}
    return list(map(add, map(heads.__getitem__, sizes), keys))


def _tombstone_head(size: int) -> bytes:
    head = b"\n" + varint(size)
    return KEY_VALUE + varint(len(head) + size) + head


def encode_delete_event(key: bytes, mod: int) -> bytes:
    """The body of a DELETE event: type 1 and a KeyValue of key and mod_revision."""
    body = b"\n%b%b\x18%b" % (varint(len(key)), key, varint(mod))
    return b"\x08\x01\x12%b%b" % (varint(len(body)), body)


def body_of(framed: bytes) -> bytes:
    """The serialized KeyValue inside a framed record."""
    return framed[read_varint(framed, 1)[1] :]


def key_of(framed: bytes) -> bytes:
    """The key of a framed record, without parsing the rest."""
    _, offset = read_varint(framed, 1)
    length, offset = read_varint(framed, offset + 1)
    return bytes(framed[offset : offset + length])


def keys_of(records: list[bytes]) -> list[bytes]:
    """Return the key of each record; the usual lengths of one or two bytes are read inline."""
    return [
        framed[4 : 4 + framed[3]]
        if framed[1] < 128
        else framed[5 : 5 + framed[4]]
        if framed[2] < 128 and framed[4] < 128
        else key_of(framed)
        for framed in records
    ]


def value_size(framed: bytes) -> int:
    """The length of a record's value, without parsing the rest."""
    _, offset = read_varint(framed, 1)
    length, offset = read_varint(framed, offset + 1)
    offset += length
    while offset < len(framed):
        tag = framed[offset]
        number, offset = read_varint(framed, offset + 1)
        if tag == _VALUE_TAG:
            return number
    return 0
