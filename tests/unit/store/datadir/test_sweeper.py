"""A compaction frees its space although nothing else is written, as at NOSPACE."""

from contextlib import nullcontext

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import eventually
from tests.unit.cluster.node.running import propose, start_node

VALUE = bytes(100_000)


@pytest.fixture
async def node(tmp_path):
    node, _ = await start_node(tmp_path)
    for _ in range(20):
        await propose(node, rpc.PutRequest(key=b"k", value=VALUE))
    yield node
    node.close()


@pytest.mark.parametrize("is_held", [False, True], ids=["whole", "up to a reader"])
async def test_a_compaction_frees_its_space_without_further_writes(node, is_held):
    with node.store.pinning(20) if is_held else nullcontext():
        with node.store.pinning(1):
            await propose(node, rpc.CompactionRequest(revision=21))
            await node.committer.flush()
        await eventually(lambda: node.store.backend.size_in_use < 4 * len(VALUE))
