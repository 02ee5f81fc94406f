"""A leader's right to renew leases by itself ends in real time."""

import asyncio
import time

import uvloop

from tests.harness import eventually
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
