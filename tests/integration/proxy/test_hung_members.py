"""The grpc-proxy takes a watch to another member when one hangs.

The client here never retries, like etcd's, so only the proxy can do that.
"""

from contextlib import ExitStack

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, WatchStream, running, wait_until
from tests.harness.freezing import frozen
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.cluster.cluster import clustered

TIMEOUT = 90


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def stream_through_proxy(stack, members, balancer):
    """A watch stream to a proxy, which reaches the members through the balancer if one is given."""
    endpoints = [member.endpoint for member in members]
    if balancer:
        endpoints = [stack.enter_context(in_front_of(endpoints, balancer)).endpoint]
    proxy = stack.enter_context(in_front_of(endpoints, Intermediary.GRPC_PROXY))
    client = stack.enter_context(Client(proxy.endpoint))
    return stack.enter_context(WatchStream(client))


def create_watches(stream, keys):
    for key in keys:
        stream.create(rpc.WatchCreateRequest(key=key))
    assert not any(response.canceled for response in stream.responses)


def test_new_watches_are_confirmed_while_a_member_behind_nginx_hangs(stack):
    """Before the first response of a stream, none of nginx's timeouts applies."""
    members = [stack.enter_context(running(PYKVD)) for _ in range(2)]
    stream = stream_through_proxy(stack, members, Intermediary.NGINX)
    keys = [b"first", b"second"]

    with frozen(members[0].process.pid), pykvd.Client(members[1].endpoint) as healthy:
        create_watches(stream, keys)
        for key in keys:
            healthy.put(key, "")
        stream.wait(lambda: stream.events(0) and stream.events(1), "an event of each watch")


@pytest.mark.long
@pytest.mark.parametrize("balancer", [None, Intermediary.NGINX, Intermediary.GATEWAY])
def test_open_watches_go_on_while_a_follower_hangs(stack, balancer):
    """nginx ends the silent streams, and gives some of their successors to the same member."""
    cluster = stack.enter_context(clustered(flags=()))
    cluster.start()
    hung = cluster.followers()[0]
    healthy = [member for member in cluster if member is not hung]
    # The check that a gateway listens takes the first turn, and the proxy gets the second.
    stream = stream_through_proxy(stack, [healthy[0], hung, healthy[1]], balancer)
    keys = [b"key%d" % number for number in range(9)]
    create_watches(stream, keys)

    hung.pause()
    with pykvd.Client(healthy[0].endpoint, timeout=TIMEOUT) as writer:
        revisions = [writer.put(key, "").revision for key in keys]

    watch_ids = range(len(keys))
    wait_until(lambda: all(map(stream.events, watch_ids)), "all events", TIMEOUT, pause=0.2)
    received = [event.kv.mod_revision for each in watch_ids for event in stream.events(each)]
    assert received == revisions
