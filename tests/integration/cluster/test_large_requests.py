"""The largest requests that can be configured reach every member, as gRPC and as JSON. Long."""

from __future__ import annotations

import base64
import json
import urllib.request

import grpc
import pytest

from pykvd.config.sizes import MAX_REQUEST_BYTES
from pykvd.pb import rpc_pb2
from tests.harness.methods import PUT, STATUS
from tests.integration.cluster.cluster import clustered

#: Of the value; the rest of the request needs some room as well.
SIZE = MAX_REQUEST_BYTES - 1024
#: Elections are not what this is about, and the machine may be busy.
FLAGS = (
    f"--max-request-bytes={MAX_REQUEST_BYTES}",
    "--heartbeat-interval=1000",
    "--election-timeout=20000",
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def test_a_put_of_the_maximum_size_replicates_to_all_members_without_an_election() -> None:
    with clustered(flags=FLAGS) as cluster:
        cluster.start()
        leader = cluster.leader()
        value = bytes(SIZE)
        unlimited = [("grpc.max_send_message_length", -1)]
        with grpc.insecure_channel(leader.endpoint, options=unlimited) as channel:
            put = channel.unary_unary(PUT.path, PUT.request.SerializeToString)
            put(rpc_pb2.PutRequest(key=b"grpc", value=value), timeout=60)
        body = json.dumps(
            {
                "key": base64.b64encode(b"json").decode(),
                "value": base64.b64encode(value).decode(),
            }
        )
        request = urllib.request.Request(f"{leader.url}/v3/kv/put", data=body.encode())
        with urllib.request.urlopen(request, timeout=60) as reply:
            assert reply.status == 200
        assert cluster.wait_equal(timeout=120) == 3
        assert cluster.leader() is leader
        assert leader.call(STATUS).raftTerm == 2
