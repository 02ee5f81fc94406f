"""The lines of a long write hold up only its own client."""

import asyncio

import pytest

from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.cluster.node.running import CONFIG, HeldLog, propose, put, start_node

KEYS = 3000


@pytest.fixture
async def node(tmp_path):
    # Every request is slow, as it may be on a busy machine.
    config = CONFIG._replace(audit_writes=True, slow_apply=1e-9)
    node, _ = await start_node(tmp_path, HeldLog, config=config)
    await asyncio.gather(*(put(node, b"k%d" % number) for number in range(KEYS)))
    yield node
    node.close()


def deletes(caplog):
    lines = (each.msg.fields for each in caplog.records if each.name == "pykvd.audit")
    return sum(each.get("action") == "delete" for each in lines)


async def begin(node, caplog):
    caplog.set_level("INFO", "pykvd.audit")
    deletion = propose(node, rpc.DeleteRangeRequest(key=b"k", range_end=b"l"))
    while not deletes(caplog):  # noqa: ASYNC110 - each turn writes some
        await asyncio.sleep(0)
    assert "many keys changed" in caplog.messages[0]
    return deletion


async def test_auditing_a_large_delete_blocks_no_writes_and_loses_no_line_to_a_compaction(
    node, caplog
):
    deletion = await begin(node, caplog)
    await put(node, b"other")
    await propose(node, rpc.CompactionRequest(revision=node.store.revision))
    assert node.committer.index == node.raft.status().last_index  # what reads wait for
    assert deletes(caplog) < KEYS / 2
    assert node.store.sweepable < node.store.compact_revision
    assert not deletion.done()
    await deletion
    assert deletes(caplog) == KEYS
    assert node.store.sweepable == node.store.compact_revision


async def test_a_stop_writes_the_remaining_audit_lines_of_a_large_delete(node, caplog):
    deletion = await begin(node, caplog)
    node.close, close = lambda: None, node.close
    await node.stop()
    node.close = close
    await deletion
    assert deletes(caplog) == KEYS


async def test_a_member_failing_while_it_audit_logs_a_large_delete_returns_server_stopped(
    node, caplog
):
    deletion = await begin(node, caplog)
    node.failed(OSError("broken"))
    with pytest.raises(RpcError, match=Failure.STOPPED.text):
        await deletion
