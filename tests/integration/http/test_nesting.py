"""Transactions nested to the limit and beyond, through JSON and gRPC, beside ordinary Puts."""

import json
import threading

import pytest

from pykvd.api.v3.decode import decode
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.nesting import MAX_NESTED_TRANSACTIONS, NESTING_TEXT
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Server
from tests.harness.methods import PUT, TXN
from tests.harness.rpc import Failure
from tests.integration.http.serving import Connection


def nested_json(levels: int) -> bytes:
    return b'{"success":[{"requestTxn":' * levels + b"{}" + b"}]}" * levels


def nested(levels: int) -> rpc.TxnRequest:
    request = rpc.TxnRequest()
    for _ in range(levels):
        request = rpc.TxnRequest(success=[rpc.RequestOp(request_txn=request)])
    return request


@pytest.mark.parametrize("beyond", [0, 1, 2, 3, 100])
def test_gateway_transactions_succeed_up_to_the_nesting_limit_and_get_400_beyond_it(
    server: Server, beyond: int
) -> None:
    """In any case the Puts that share a batch with them are answered, and what comes later."""
    levels = MAX_NESTED_TRANSACTIONS + beyond
    with Client(server.endpoint) as client, Connection(server.endpoint) as connection:
        putting = threading.Thread(target=lambda: [client.call(PUT, KEY) for _ in range(50)])
        before = client.call(PUT, KEY).header.revision
        putting.start()
        for _ in range(10):
            answer = connection.request("POST", "/v3/kv/txn", nested_json(levels))
            if beyond:
                assert (answer.status, answer.json["code"]) == (400, Code.INVALID_ARGUMENT)
            else:
                assert answer.status == 200
                assert json.dumps(answer.json).count("response_txn") == levels
        putting.join()
        assert client.call(PUT, KEY).header.revision == before + 51


KEY = rpc.PutRequest(key=b"beside")


def test_grpc_refuses_transactions_nested_beyond_the_limit(server: Server) -> None:
    with Client(server.endpoint) as client:
        assert client.call(TXN, nested(MAX_NESTED_TRANSACTIONS)).succeeded
        refused = client.attempt(TXN, nested(MAX_NESTED_TRANSACTIONS + 1))
        assert refused == Failure("INVALID_ARGUMENT", NESTING_TEXT)


def test_nesting_too_deep_for_protobuf_gets_the_nesting_limit_error() -> None:
    """Deeper than protobuf parses: it was written by a library with another limit."""
    data = b""
    for _ in range(60):
        for number in (4, 2):  # RequestOp.request_txn, TxnRequest.success
            size = len(data)
            length = bytes([size & 0x7F | 0x80, size >> 7]) if size > 0x7F else bytes([size])
            data = bytes([number << 3 | 2]) + length + data
    with pytest.raises(RpcError) as caught:
        decode(rpc.TxnRequest, data)
    assert (caught.value.code, caught.value.message) == (Code.INVALID_ARGUMENT, NESTING_TEXT)
