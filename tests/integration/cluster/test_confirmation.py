"""A leader's right to renew leases by itself ends in real time; later renewals wait."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import uvloop

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, eventually, wait_until
from tests.harness.freezing import frozen
from tests.harness.methods import AUTHENTICATE, GRANT, TIME_TO_LIVE
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.metrics import metric
from tests.integration.cluster.together import together


def test_leader_stops_renewing_leases_after_its_event_loop_stalls_for_an_election_timeout(tmp_path):
    async def story():
        now = asyncio.get_running_loop().time
        async with together(tmp_path) as cluster:

            async def is_confirmed():
                nonlocal node
                node = cluster.node(await cluster.leader())
                node.leader.confirmation.request(now())
                return node.local.renews_leases(now())

            node = None
            await eventually(is_confirmed, "a confirmation")
            time.sleep(node.local.config.election_timeout)  # noqa: ASYNC251 - the stall
            assert node.local.keeps_leases
            assert not node.local.renews_leases(now())

    uvloop.run(story())


@pytest.mark.parametrize("user", [None, "app"])
def test_a_renewal_restarts_its_lease_on_arrival_although_it_waits_for_the_followers(user):
    """The election timeout is long, so the leader stays while its followers pause."""
    flags = "--election-timeout=40000", "--bcrypt-cost=4"
    with clustered(flags=flags) as cluster, ThreadPoolExecutor() as threads, ExitStack() as stack:
        cluster.start()
        leader = cluster.leader()
        followers = cluster.followers()
        metadata = ()
        if user:
            with pykvd.Client(leader.endpoint, timeout=60) as admin:
                for name in "root", user:
                    admin.auth.add_user(name, "password")
                admin.auth.grant_role("root", "root")
                admin.auth.enable()
            login = rpc.AuthenticateRequest(name=user, password="password")
            metadata = (("token", leader.call(AUTHENTICATE, login).token),)
        client = stack.enter_context(Client(leader.endpoint))
        client.call(GRANT, rpc.LeaseGrantRequest(ID=1, TTL=600), metadata=metadata)

        def seconds_left():
            return client.call(
                TIME_TO_LIVE, rpc.LeaseTimeToLiveRequest(ID=1), metadata=metadata
            ).TTL

        with ExitStack() as pause:
            for follower in followers:
                pause.enter_context(frozen(follower.process.pid))
            wait_until(lambda: seconds_left() < 597, "the lease to age")
            responses = client.keep_alive([rpc.LeaseKeepAliveRequest(ID=1)], metadata)
            renewal = threads.submit(list, responses)
            wait_until(lambda: seconds_left() >= 597, "the lease's clock to restart", 10)
            assert not renewal.done()
        assert [each.TTL for each in renewal.result()] == [600]
        assert metric(leader, "etcd_debugging_lease_renewed_total") == 1
