"""Snapshots that Raft asks for are sent, whenever it asks."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import cast

from pykvd.cluster.node.network import Network
from pykvd.raft import ConfState, Message, MessageKind, Snapshot
from pykvd.store.mvcc.export import Export
from tests.unit.cluster.node.running import start_node

SNAPSHOT = Message(MessageKind.SNAPSHOT, 2, sender=1, snapshot=Snapshot(1, 1, ConfState((1, 2))))


class Link:
    """Takes snapshots; `during` runs at the end of each, when Raft is told of it."""

    def __init__(self, during: Callable[[int], None]) -> None:
        self.sent = 0
        self._during = during

    async def send_snapshot(self, _message: Message, _export: Export) -> None:
        self.sent += 1
        self._during(self.sent)


async def test_raft_asks_again_as_soon_as_it_is_told_of_the_end(tmp_path: Path) -> None:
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
    network = cast(Network, link)
    snapshot_transfer.send(SNAPSHOT, network)
    # Answered by the end of the first.
    snapshot_transfer.send(SNAPSHOT, network)
    async with asyncio.timeout(10):
        await done.wait()
    assert link.sent == 3
    await node.stop()
