"""What a member without an operator does besides: it keeps room, and counts its time stopped."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.server.table_keeper import TableKeeper
from pykvd.store.datadir.lease_file import LeaseFile

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from pykvd.cluster.node.node import Node
    from pykvd.cluster.space.owner import Space
    from pykvd.store.change_table import TableWriter
    from pykvd.store.wal import Wal

#: Seconds between checks of whether the wall clock was set.
CHECK_S = 1.0


class Unattended(NamedTuple):
    """The options of such a member."""

    lease_file: Path
    downtime: Callable[[int], float]
    """Seconds since the stop before this term, for a release that kept no such file; or 0."""
    drops_history: bool
    """Whether the retention gives way to writes."""
    table: TableWriter | None = None
    """Tells clients which of their answers are still current."""


class UnattendedTasks(PeriodicTask):
    """That work for one run of the member."""

    def __init__(self, options: Unattended, node: Node, wal: Wal, space: Space) -> None:
        super().__init__()
        self._options = options
        self._node = node
        self._leases: LeaseFile | None = None
        self._table = options.table and TableKeeper(options.table, node.local, node.applier)
        space.reserve_disk(wal, drops_history=options.drops_history)

    async def start(self) -> None:
        """Call it after the node has started, and before clients can see or renew a lease."""
        if self._table:
            self._table.start()
        node = self._node
        if node.peers.network:
            return  # the cluster's leader has the clocks
        lessor = node.applier.lessor
        term = node.applier.header.term
        self._leases = LeaseFile(self._options.lease_file, lessor, node.local.identity, term)
        left = self._leases.read()
        if not left and (down := self._options.downtime(term)):
            left = {each.id: (each.remaining or each.ttl) - down for each in lessor.leases.values()}
        lessor.resume(left, asyncio.get_running_loop().time())
        self._leases.follow(left)
        node.local.covers_renewal = self._leases.covers
        self._every(CHECK_S, self._check)
        await node.leader.leases.expire_all()

    async def _check(self) -> None:
        if self._leases:
            self._leases.catch_up(asyncio.get_running_loop().time())
            self._leases.check()

    def stop(self) -> None:
        """Cancel the work, and sync the ends of the leases; later renewals are still recorded."""
        super().stop()
        if self._table:
            self._table.stop()
        if self._leases:
            self._leases.stop()
