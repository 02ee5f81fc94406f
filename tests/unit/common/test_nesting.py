"""The nesting limit is the largest one whose replies can be read."""

import pytest
from google.protobuf.message import DecodeError

from pykvd.common.etcd.nesting import MAX_NESTED_TRANSACTIONS
from pykvd.pb.rpc_pb2 import TxnResponse


def reply(nested):
    """The bytes of a reply whose innermost transaction holds a key; made from the inside out."""
    inner = TxnResponse()
    inner.responses.add().response_range.kvs.add(key=b"k")
    data = inner.SerializeToString()
    for _ in range(nested):
        data = field(3, field(4, data))  # TxnResponse.responses, ResponseOp.response_txn
    return data


def field(number, data):
    size = len(data)
    length = bytearray()
    while size >= 0x80:
        length.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([number << 3 | 2, *length, size]) + data


def test_a_txn_response_nested_exactly_to_the_limit_can_be_decoded():
    assert TxnResponse.FromString(reply(MAX_NESTED_TRANSACTIONS)).responses


def test_a_response_nested_beyond_the_limit_cannot_be_decoded():
    with pytest.raises(DecodeError):
        TxnResponse.FromString(reply(MAX_NESTED_TRANSACTIONS + 1))
