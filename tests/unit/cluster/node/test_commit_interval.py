"""The settings and the states of a member in which commits of its store may be postponed."""

import pytest

from pykvd.config import Config
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.running import node_config
from pykvd.server.wiring import make_space
from tests.unit.cluster.node.running import propose, start_node


@pytest.mark.parametrize(
    ("given", "intervals"), [(0, (0.1, 1.0)), (0.1, (0.1, 0.1)), (0.5, (0.5, 0.5))]
)
def test_a_batch_interval_that_is_given_is_never_exceeded(given, intervals):
    config = node_config(Config(backend_batch_interval=given), {})
    assert (config.batch_interval, config.max_batch_interval) == intervals


@pytest.mark.parametrize(
    ("quota", "has_alarm", "is_needed"),
    [(0, False, False), (1 << 30, False, False), (1 << 19, False, True), (1 << 30, True, True)],
)
async def test_no_commit_is_postponed_near_the_quota_or_under_an_alarm(
    tmp_path, quota, has_alarm, is_needed
):
    node, _ = await start_node(tmp_path)
    try:
        make_space(node, quota)
        if has_alarm:
            await propose(node, rpc.AlarmRequest(action="ACTIVATE", alarm=rpc.NOSPACE, memberID=1))
        assert node.committer.needs_size() == is_needed
    finally:
        await node.stop()
