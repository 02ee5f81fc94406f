"""Extra tasks of the member behind `pykvd.open`: reserving disk, counting leases' downtime."""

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
    from pykvd.cluster.space.admission import Space
    from pykvd.store.change_table import TableWriter
    from pykvd.store.wal import Wal

#: Seconds between checks of whether the wall clock was set.
CHECK_S = 1.0


class Unattended(NamedTuple):
    """The options of a member that runs without an operator, as the daemon of `pykvd.open`."""

    lease_file: Path
    downtime: Callable[[int], float]
    """Returns the seconds since the stop before a term, or 0; used if `lease_file` has none."""
    table: TableWriter | None = None
    """Tells clients which of their cached responses are still current."""


class UnattendedTasks(PeriodicTask):
    """A daemon's extra tasks: reserving disk space, saving lease expiries, validating caches.

    It serves one run of a member without an operator.
    """

    def __init__(self, options: Unattended, node: Node, wal: Wal, space: Space) -> None:
        super().__init__()
        self._options = options
        self._node = node
        self._leases: LeaseFile | None = None
        self._table = options.table and TableKeeper(options.table, node.local, node.applier)
        space.reserve_disk(wal)

    async def start(self) -> None:
        """Restore the leases' saved expiry times; call it after the node's start, before serving.

        No client may see a lease before that.
        """
        if self._table:
            self._table.start()
        node = self._node
        if node.peers.network:
            # Only a single member saves its leases' expiry times. In a cluster, the leader tracks
            # them.
            return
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
        """Stop the tasks, and sync the leases' expiry times to disk.

        Later renewals are still recorded.
        """
        super().stop()
        if self._table:
            self._table.stop()
        if self._leases:
            self._leases.stop()
