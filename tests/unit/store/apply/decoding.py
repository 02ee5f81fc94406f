"""The comparison of our request decoders with protobuf's."""

from typing import Any

import pytest
from google.protobuf.message import DecodeError

from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.decoding import decode_delete, decode_put, decode_range
from pykvd.store.mvcc.operations import CONVERTERS
from tests.unit.store.apply.machine import decode_txn

DECODERS = {
    rpc.RangeRequest: decode_range,
    rpc.PutRequest: decode_put,
    rpc.DeleteRangeRequest: decode_delete,
    rpc.TxnRequest: decode_txn,
}


def fields(op: Any) -> object:
    """All attributes of a decoded request, at every depth."""
    if isinstance(op, list):
        return [fields(each) for each in op]
    if type(op).__module__ != "pykvd.store.mvcc.operations":
        return op
    names = [name for name in dir(op) if not name.startswith("_") and name != "message"]
    return {name: fields(getattr(op, name)) for name in names}


def check_decoding(kind: Any, data: bytes) -> None:
    try:
        message = kind.FromString(data)
    except DecodeError:
        with pytest.raises(DecodeError):
            DECODERS[kind](data)
    else:
        assert fields(DECODERS[kind](data)) == fields(CONVERTERS[kind](message)), data
