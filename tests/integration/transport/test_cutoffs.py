"""A connection that a limit ends is logged with its client and the limit, and counted."""

import socket
import sys
from contextlib import suppress
from dataclasses import replace
from urllib.request import urlopen

import pytest
from hpack import Encoder

from pykvd.common.etcd.methods import PUT
from pykvd.doctor.samples import Samples
from pykvd.net.transport import frames
from tests.harness.server import PYKVD, running
from tests.harness.wait import wait_until
from tests.unit.net.transport.harness import request_headers

OPENING = frames.CLIENT_PREFACE + frames.settings_frame({})
BLOCK = Encoder().encode(request_headers(PUT.path))
RESETS = b"".join(
    frames.headers_frame(number, BLOCK, end_stream=False) + frames.rst_stream_frame(number, 8)
    for number in range(1, 40_000, 2)
)
SENT = {
    "pings": OPENING + frames.ping_frame(bytes(8)) * 10,
    "idle-frames": OPENING + frames.SETTINGS_ACK * 11_000,
    "resets": OPENING + RESETS,
    "headers": b"GET /health HTTP/1.1\r\nHost: x\r\nLong: " + b"x" * 40_000 + b"\r\n\r\n",
    "body": b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999\r\n\r\n",
}
#: A server that lacks CPU would handle the resets no faster than their budget refills.
WITHOUT_REFILL = """
from functools import partial
from pykvd.server import listeners
listeners.Limits = partial(listeners.Limits, resets_per_second=0)
import pykvd.__main__
"""


@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.long)])
def test_a_connection_closed_for_exceeding_a_limit_is_logged_and_counted_in_metrics(workers):
    kind = replace(PYKVD, command=(sys.executable, "-c", WITHOUT_REFILL))
    with running(kind, ["--workers", str(workers)]) as server:
        clients = {}
        for limit, data in SENT.items():
            with socket.create_connection(
                ("127.0.0.1", int(server.url.rpartition(":")[2])), 30
            ) as client:
                clients[limit] = "{}:{}".format(*client.getsockname())
                with suppress(ConnectionError):
                    client.sendall(data)
                    while client.recv(1 << 16):
                        pass

        def counted():
            with urlopen(f"{server.url}/metrics") as answer:
                found = Samples(answer.read().decode()).each("pykvd_connections_ended_total")
            return {labels["limit"]: count for labels, count in found if count}

        wait_until(lambda: counted() == dict.fromkeys(SENT, 1), "the counts")
        for limit, client in clients.items():
            assert f'"remote":"{client}","limit":"{limit}"' in server.log_text()
