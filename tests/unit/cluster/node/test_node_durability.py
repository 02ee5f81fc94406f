"""A node answers nothing before the log has synced it."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from pykvd.cluster.node.node import Node
from pykvd.cluster.node.responder import FutureResponder
from pykvd.cluster.node.write.entry_limit import ENTRY_COST_MIN
from pykvd.common.formats import LOG
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import Entry as RaftEntry
from pykvd.raft import EntryKind
from pykvd.store.apply.commands import BatchId, Command, encode_batch
from pykvd.store.wal import EntryRecord
from tests.unit.cluster.node.running import HeldLog, put, start_node, turn


@pytest.fixture
async def node(tmp_path: Path) -> Node:
    node, _ = await start_node(tmp_path, HeldLog)
    return node


async def test_a_write_is_not_acknowledged_before_its_own_wal_sync_when_an_older_one_commits(
    node: Node,
) -> None:
    log = node.log
    assert isinstance(log, HeldLog)
    log.held = []
    first = put(node, b"a")
    await turn()
    second = put(node, b"b")
    await turn()
    assert len(log.held) == 2, "two entries are being synced"
    log.held[0]()
    await turn()
    assert first.done()
    assert not second.done(), "answered before its sync"
    assert node.store.get(b"b") is None
    log.held[1]()
    await turn()
    assert second.done()
    node.close()


async def test_many_large_puts_proposed_at_once_are_split_into_raft_entries_of_bounded_size(
    node: Node,
) -> None:
    log = node.log
    assert isinstance(log, HeldLog)
    log.held = []
    value = bytes(1 << 19)
    for number in range(40):
        request = rpc.PutRequest(key=b"%d" % number, value=value)
        node.writes.proposals.propose(
            Command.PUT, request.SerializeToString(), request, FutureResponder()
        )
    await turn()
    assert log.held
    [entry] = [record for record in log.last if isinstance(record, EntryRecord)]
    assert len(entry.data) < ENTRY_COST_MIN + (1 << 20)
    while log.held:
        log.held.pop(0)()
        await turn()
    assert node.store.index.count(b"0", b"\x00") == 40
    node.close()


async def test_an_entry_of_a_newer_version_stops_the_member(tmp_path: Path) -> None:
    node, failures = await start_node(tmp_path, HeldLog)
    before = node.committer.index
    data = encode_batch(BatchId(1, 1), 0, [(99, b"")])
    node.writes.applying.add([RaftEntry(2, before + 1, EntryKind.NORMAL, data)])
    assert f"written by a newer pykvd, version {LOG + 1}" in str(failures[0])
    assert node.committer.index == before
    node.close()


async def test_running_out_of_memory_while_submitting_raft_entries_to_the_wal_stops_the_member(
    tmp_path: Path,
) -> None:
    node, failures = await start_node(tmp_path, HeldLog)
    node.log.submit = Mock(side_effect=MemoryError)
    node.raft.propose(encode_batch(BatchId(0, 0), 0, []))
    node.driver.process()
    assert [type(each) for each in failures] == [MemoryError]
    node.close()
