"""Snapshots that Raft asks for are sent, whenever it asks."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, cast
from unittest.mock import Mock, patch

from pykvd.raft import Message
from pykvd.store.mvcc.backend.export import Export
from tests.unit.cluster.node.messages import SNAPSHOT
from tests.unit.cluster.node.running import start_node

if TYPE_CHECKING:
    from pykvd.cluster.node.network import Network


class Link:
    """Takes snapshots; `during` runs at the end of each, when Raft is told of it."""

    def __init__(self, during: Callable[[int], None]) -> None:
        self.sent = 0
        self._during = during

    async def send_snapshot(self, _message: Message, _export: Export) -> None:
        self.sent += 1
        self._during(self.sent)


async def test_a_snapshot_requested_right_as_the_previous_transfer_ends_is_sent(
    tmp_path: Path,
) -> None:
    """The member may already be behind the log once more."""
    node, _ = await start_node(tmp_path)
    snapshot_transfer, done = node.snapshot_transfer, asyncio.Event()

    def end(number: int) -> None:
        snapshot_transfer.ended(2, ok=True)
        if number < 3:
            snapshot_transfer.send(SNAPSHOT, network)
        else:
            done.set()

    link = Link(end)
    network = cast("Network", link)
    snapshot_transfer.send(SNAPSHOT, network)
    # Answered by the end of the first.
    snapshot_transfer.send(SNAPSHOT, network)
    async with asyncio.timeout(10):
        await done.wait()
    assert link.sent == 3
    await node.stop()


async def test_an_unexpected_error_while_sending_a_snapshot_is_logged_at_once(
    tmp_path: Path, caplog
) -> None:
    node, _ = await start_node(tmp_path)

    def fail(_number: int) -> None:
        raise LookupError("nobody expects this")

    before = asyncio.all_tasks()
    node.snapshot_transfer.send(SNAPSHOT, cast("Network", Link(fail)))
    await asyncio.wait(asyncio.all_tasks() - before)
    await node.stop()
    assert "cannot send a snapshot" in caplog.text
    assert "nobody expects this" in caplog.text


async def test_snapshot_retries_continue_with_capped_backoff_after_a_thousand_failures(
    tmp_path: Path,
) -> None:
    node, _ = await start_node(tmp_path)
    with patch.object(asyncio.get_running_loop(), "call_later", return_value=Mock()) as later:
        for _ in range(1100):  # a float holds no 2 ** 1024
            node.snapshot_transfer.ended(2, ok=False)
    await node.stop()
    assert [call.args[0] for call in later.call_args_list[5:]] == [8.0] + [10.0] * 1094
