"""An HTTP/1.1 client can slow the server down only by not reading its socket."""

import json
import time
from http.client import HTTPConnection

import pykvd
from tests.harness import PYKVD, running


def test_a_gateway_watch_survives_a_reader_pausing_longer_than_the_grpc_keepalive_timeout():
    with (
        running(PYKVD, ["--grpc-keepalive-timeout=200ms"]) as server,
        pykvd.Client(server.endpoint, timeout=60) as client,
    ):
        link = HTTPConnection(server.endpoint, timeout=60)
        link.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "aw=="}}))
        with link.getresponse() as stream:
            stream.readline()
            for _ in range(4):
                client.put("k", bytes(200_000))
            time.sleep(2)  # the kernel probes a closed window after 0.2, 0.4 and 0.8 s
            assert all(json.loads(stream.readline())["result"]["events"] for _ in range(4))
        link.close()
