"""A command whose caller has stopped waiting is not proposed any more."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from pykvd.cluster.node.node import Node
from pykvd.common.etcd.errors import RpcError
from tests.unit.cluster.node.running import HeldLog, put, start_node, turn


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node, _ = await start_node(tmp_path, HeldLog)
    yield node
    node.close()


async def test_a_queued_write_is_dropped_when_its_caller_cancels(node: Node) -> None:
    log = node.log
    assert isinstance(log, HeldLog)
    log.held = []
    flying = []
    for key in (b"first", b"second"):
        flying.append(put(node, key))
        await turn()
    given_up, wanted, also_given_up = put(node, b"gone"), put(node, b"wanted"), put(node, b"gone")
    await turn()
    given_up.cancel()
    also_given_up.cancel()
    # Too late for this one: it is in the log.
    flying[0].cancel()
    while log.held:
        log.held.pop(0)()
        await turn()
    await wanted
    assert node.store.get(b"gone") is None
    assert node.store.get(b"first") is not None
    assert node.store.revision == 4


async def test_a_cancelled_write_creates_no_log_entry(node: Node) -> None:
    before = node.raft.status().last_index
    put(node, b"gone").cancel()
    await turn()
    assert node.raft.status().last_index == before
    await put(node, b"wanted")


async def test_each_queued_write_times_out_by_its_own_deadline(node: Node) -> None:
    """Without a leader every command waits as long as the server lets any wait."""
    log = node.log
    assert isinstance(log, HeldLog)
    log.held = []
    put(node, b"first")
    await turn()
    put(node, b"second")
    await turn()
    now = asyncio.get_running_loop().time()
    old = put(node, b"old")
    await turn()
    node.writes.proposals.tick(now + node.local.config.request_timeout - 1)
    young = put(node, b"young")
    await turn()
    assert not old.done()
    node.writes.proposals.tick(now + node.local.config.request_timeout + 1)
    with pytest.raises(RpcError, match="context deadline exceeded"):
        await old
    assert not young.done()
