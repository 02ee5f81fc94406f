"""The work for a JSON body grows with its size, not faster."""

import json
from collections.abc import Callable

import pytest

from pykvd.api.gateway.codec import codec, load
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.steps import assert_linear

PUT = {"requestPut": {"key": "YQ==", "value": "dmFsdWU="}}
BODIES: dict[str, Callable[[int], object]] = {
    "operations": lambda count: {"success": [PUT] * count},
    "unknown": lambda count: {f"name{number}": [number] for number in range(count)},
    "compares": lambda count: {"compare": [{"key": "YQ==", "version": "1"}] * count},
    "branches": lambda count: {"success": [{"requestTxn": {"failure": [PUT]}}] * count},
}


@pytest.mark.parametrize("name", BODIES)
def test_parsing_a_json_body_takes_work_linear_in_its_size(name: str) -> None:
    def work(count: int) -> Callable[[], object]:
        body = json.dumps(BODIES[name](count)).encode()
        return lambda: [codec(rpc.TxnRequest.DESCRIPTOR).parse(value) for value in load(body)]

    assert_linear(work, 500)


def test_writing_a_json_response_takes_work_linear_in_its_size() -> None:
    def work(count: int) -> Callable[[], object]:
        reply = rpc.RangeResponse(kvs=[{"key": b"%d" % number} for number in range(count)])
        return lambda: codec(rpc.RangeResponse.DESCRIPTOR).text(reply)

    assert_linear(work, 500)
