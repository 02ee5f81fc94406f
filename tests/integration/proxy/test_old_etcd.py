"""A proxy in front of Debian's etcd, which reports progress before a watch has caught up."""

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, Client, WatchStream, methods, running
from tests.harness.ways import grpc_proxy

pytestmark = pytest.mark.etcd


@pytest.mark.parametrize("writes", [2, 2500], ids=["one batch", "three batches"])
def test_a_request_for_progress_costs_no_events(tmp_path, writes):
    with (
        running(ETCD) as server,
        grpc_proxy(tmp_path, f"--endpoints={server.endpoint}") as proxy,
        Client(proxy) as client,
    ):
        puts = [rpc.PutRequest(key=b"k")] * writes + [rpc.PutRequest(key=b"other")]
        *made, last = [client.call(methods.PUT, put).header.revision for put in puts]
        for _ in range(3):
            with WatchStream(client) as stream:
                stream.create(rpc.WatchCreateRequest(key=b"k", start_revision=1))
                stream.ask_progress()
                stream.wait(stream.progress, "a report")
                assert [event.kv.mod_revision for event in stream.events(0)] == made
                assert stream.responses[-1].header.revision == last
