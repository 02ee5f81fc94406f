"""Watches behind etcd's grpc-proxy, which confirms out of order and drops progress requests."""

import asyncio
import subprocess
import sys

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, WatchStream, running
from tests.harness.intermediaries import Intermediary, in_front_of

pytestmark = pytest.mark.etcd
TIMEOUT = 60


@pytest.fixture(scope="module")
def member():
    with running(PYKVD) as server:
        yield server.endpoint


@pytest.fixture(scope="module")
def proxy(member):
    with in_front_of([member], Intermediary.ETCD_PROXY) as front:
        yield front.endpoint


@pytest.fixture(scope="module")
def both_proxies(proxy):
    """The address of our proxy in front of etcd's."""
    with in_front_of([proxy], Intermediary.GRPC_PROXY) as front:
        yield front.endpoint


@pytest.mark.parametrize("route", ["proxy", "both_proxies"])
def test_watches_that_start_at_once_get_their_own_events(request, route):
    """The proxy confirms every second watch early, because another client has it too."""
    endpoint = request.getfixturevalue(route)
    keys = [f"{route}/{number}".encode() for number in range(40)]

    async def main():
        async with (
            pykvd.AsyncClient(endpoint, timeout=TIMEOUT) as other,
            pykvd.AsyncClient(endpoint, timeout=TIMEOUT) as client,
        ):
            start = (await client.put("start", "")).revision + 1
            shared = [await other.watch(key) for key in keys[1::2]]
            watches = await asyncio.gather(*(client.watch(k, start_revision=start) for k in keys))
            await client.put_many(dict.fromkeys(keys, "v"))
            assert [(await watch.get(TIMEOUT)).key for watch in watches] == keys
            assert [(await watch.get(TIMEOUT)).key for watch in shared] == keys[1::2]

    asyncio.run(main())


def test_interactive_watch_says_why_progress_is_not_reported(proxy):
    command = [sys.executable, "-m", "pykvctl", f"--endpoints={proxy}", "watch", "-i"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdin.write(b"watch a\nwatch b\nprogress\n")
        process.stdin.flush()
        assert b"etcd's grpc-proxy drops requests for progress" in process.stderr.readline()


def test_a_progress_request_at_our_proxy_in_front_of_etcds_leaves_the_watch_working(both_proxies):
    with (
        Client(both_proxies) as client,
        WatchStream(client) as stream,
        pykvd.Client(both_proxies, timeout=TIMEOUT) as writer,
    ):
        stream.create(rpc.WatchCreateRequest(key=b"asked"))
        stream.ask_progress()
        revision = writer.put("asked", "v").revision
        stream.wait(lambda: stream.events(0), "the event")
        assert [event.kv.mod_revision for event in stream.events(0)] == [revision]
