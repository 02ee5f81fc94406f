"""Parses whole records with protobuf, which a check of a store's file need not load."""

from pykvd.common.etcd.protowire import KEY_VALUE, varint
from pykvd.pb.kv_pb2 import KeyValue
from pykvd.store.mvcc.record import body_of


def parse(framed: bytes) -> KeyValue:
    """Parse a stored record into a KeyValue message."""
    return KeyValue.FromString(body_of(framed))


def without_value(framed: bytes) -> bytes:
    """Return a stored record with its value removed, for keys_only reads."""
    kv = parse(framed)
    kv.ClearField("value")
    body = kv.SerializeToString()
    return KEY_VALUE + varint(len(body)) + body
