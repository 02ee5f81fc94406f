"""The kernel probes both ends of every TCP connection, and grpcio pings instead."""

import asyncio
import os
import ssl
import time
from contextlib import closing
from pathlib import Path

import pytest

import pykvd
from pykvd.client.transport import CallError
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.client.wire.limits import Times
from pykvd.common.etcd.methods import WATCH
from pykvd.net.http.client import fetch
from pykvd.proxy.forwarding import Forwarder
from tests.harness import PYKVD, free_port, running, wait_until
from tests.harness.listener import forward, listening
from tests.harness.ways import Way, entrance
from tests.integration.cluster.cluster import clustered

ESTABLISHED, KEEP_ALIVE_TIMER = "01", "02"
PING = bytes([0, 0, 8, 6, 0, 0, 0, 0, 0])


def wait_probed(port):
    """Wait until there are connections to a port, and each end will probe within 30 s."""

    def probed():
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
        ends = [row for row in rows if row[3] == ESTABLISHED and f"0100007F:{port:04X}" in row[1:3]]
        timers = [row[5].split(":") for row in ends]
        ticks = 30 * os.sysconf("SC_CLK_TCK")
        return ends and all(
            kind == KEEP_ALIVE_TIMER and int(left, 16) <= ticks for kind, left in timers
        )

    wait_until(probed, f"keep-alive at port {port}", 20)


@pytest.mark.parametrize("way", [Way.MEMBER, Way.WORKERS, Way.PROXY])
def test_client_connections_have_tcp_keepalive_at_both_ends(way):
    with entrance(PYKVD, way) as door, pykvd.Client(door.endpoint, timeout=60) as client:
        client.put("key", "value")
        wait_probed(int(door.endpoint.rpartition(":")[2]))
        wait_probed(door.server.client_port)


def test_peer_connections_have_tcp_keepalive():
    with clustered(("n1", "n2")) as cluster:
        cluster.start()
        for member in cluster:
            wait_probed(member.peer_port)


async def test_tls_connections_through_the_gateway_have_tcp_keepalive():
    port = free_port()
    with running(PYKVD, ["--auto-tls", f"--listen-client-urls=https://127.0.0.1:{port}"]):
        gateway = Forwarder([("127.0.0.1", port)])
        front = await gateway.listen("127.0.0.1", 0)
        tls = pykvd.client.TLS(verify=False)
        try:
            async with pykvd.AsyncClient(f"127.0.0.1:{front}", tls=tls, timeout=60) as client:
                await client.put("key", "value")
                wait_probed(front)
                wait_probed(port)
        finally:
            await gateway.close()


async def test_an_http_long_poll_has_tcp_keepalive():
    with running(PYKVD, ["--enable-v2"]) as server:
        poll = asyncio.create_task(
            fetch("GET", f"{server.url}/v2/keys/key?wait=true", tls=ssl.create_default_context())
        )
        try:
            await asyncio.to_thread(wait_probed, server.client_port)
        finally:
            poll.cancel()
            await asyncio.wait([poll])


@pytest.mark.long
def test_grpcio_keeps_pinging_an_idle_stream_and_fails_it_when_pings_go_unacknowledged():
    pings = 0

    def lose_from_the_fourth_ping(data):
        nonlocal pings
        pings += data.count(PING)
        return data if pings < 4 else b""

    with (
        running(PYKVD, ["--grpc-keepalive-min-time=1ms"]) as server,
        listening(
            lambda end: forward(end, server.client_port, requests=lose_from_the_fourth_ping)
        ) as port,
    ):
        times = Times(dial=60, keepalive_interval=0.2, keepalive_timeout=3)
        with closing(
            GrpcioTransport(Endpoint.parse(f"127.0.0.1:{port}"), times=times)
        ) as transport:
            stream = transport.stream(WATCH.path, time.monotonic() + 60, ())
            with closing(stream), pytest.raises(CallError):
                stream.receive(time.monotonic() + 40)
    assert pings >= 4
