"""Large messages are converted in pieces; the text is that of the whole."""

import json

import pytest
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from pykvd.api.gateway.codec import codec
from pykvd.api.gateway.unary import Pieces
from pykvd.pb import kv_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.api.gateway.messages import DESCRIPTORS, messages

ANY_MESSAGE = st.sampled_from(sorted(DESCRIPTORS)).flatmap(lambda name: messages(DESCRIPTORS[name]))


@given(ANY_MESSAGE, st.integers(1, 200))
def test_json_encoded_in_chunks_equals_json_encoded_at_once(message: Message, size: int) -> None:
    own = codec(message.DESCRIPTOR)
    pieces = list(Pieces(own, message.SerializeToString(), size))
    assert b"".join(pieces).decode() == own.text(message)


def test_a_large_range_response_is_encoded_as_many_small_json_chunks() -> None:
    kvs = [kv_pb2.KeyValue(key=b"k%d" % number, value=b"v" * 100) for number in range(1000)]
    message = rpc.RangeResponse(kvs=kvs, count=1000)
    own = codec(message.DESCRIPTOR)
    pieces = list(Pieces(own, message.SerializeToString(), 4096))
    assert len(pieces) > 20
    assert max(map(len, pieces)) < 4 * 4096
    assert len(json.loads(b"".join(pieces))["kvs"]) == 1000


def test_invalid_protobuf_bytes_raise_an_error_during_conversion() -> None:
    with pytest.raises(ValueError, match="wire type"):
        list(Pieces(codec(rpc.RangeResponse.DESCRIPTOR), b"\x0f", 10))
