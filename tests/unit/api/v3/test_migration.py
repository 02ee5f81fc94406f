"""A migration that a client has ended stays ended, however close a BEGIN follows."""

import asyncio

import pytest

from pykvd.api.v3.services import make_services
from pykvd.common.etcd.errors import Code
from pykvd.common.etcd.methods import MIGRATION_FILL
from pykvd.config import Config
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.migration_pb2 import FillRequest
from pykvd.pb.pykvd_pb2 import LevelRequest
from pykvd.server.wiring import make_space
from tests.simulation.simulator.call import ClientCall
from tests.unit.cluster.node.running import propose, start_node


@pytest.fixture
async def node(tmp_path):
    node, _ = await start_node(tmp_path)
    await propose(node, LevelRequest(level=2, identity="ab" * 16))
    yield node
    node.close()


async def test_resuming_a_data_migration_is_refused_once_a_client_grants_a_lease_on_the_target(
    node, tmp_path
):
    fill = make_services(node, Config(), tmp_path, make_space(node, 0)).unary[MIGRATION_FILL]

    def begin():
        status = asyncio.get_running_loop().create_future()
        request = FillRequest(action=FillRequest.BEGIN, session=1, revision=1)
        fill(ClientCall(lambda code, *_: status.set_result(code)), request.SerializeToString())
        return status

    assert await begin() == Code.OK
    overtaken = begin()
    granted = propose(node, rpc.LeaseGrantRequest(ID=7, TTL=60))
    assert await overtaken == Code.ALREADY_EXISTS
    await granted
    assert node.applier.migration.has_ended
    assert not node.applier.lessor.frozen
