"""Snapshots between members: streams the store's state to a peer, installs a received one.

The sender checks each page as it copies it (`mvcc/backend/copying.py`), and the receiver checks and
indexes the file as it grows (`mvcc/incoming_snapshot.py`). The receiver installs the copy before it
records the snapshot in its write-ahead log, so that after a crash the store is never behind the
log.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import lmdb

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.network import Network
from pykvd.common import memory
from pykvd.common.logs import get_logger
from pykvd.raft import Message, Snapshot
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.storage import Storage, received_meta, state_of
from pykvd.store.mvcc.backend.export_spill import Receiver
from pykvd.store.mvcc.backend.spool import Spool
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.incoming_snapshot import IncomingSnapshot
from pykvd.store.mvcc.tables import META_TABLE

#: Seconds before a failed snapshot transfer is retried; doubled after each further failure.
RETRY_MIN = 0.25
RETRY_MAX = 10.0

_log = get_logger("snapshot")


class SnapshotTransfer:
    """Sends this member's store to lagging members, and installs a snapshot from the leader."""

    def __init__(
        self,
        storage: Storage,
        committer: Committer,
        driver: RaftDriver,
        name: Callable[[int], str],
        spool: Spool,
    ) -> None:
        """Set up the sending and installing of Raft snapshots for one member.

        `name` names a member in log lines; `spool` buffers snapshots for slow receivers.
        """
        self._receiver = Receiver("member", spool, reopens=True)
        self._name = name
        self._driver = driver
        self._storage = storage
        self._committer = committer
        self._received: tuple[int, Path] | None = None
        self._arriving: IncomingSnapshot | None = None
        #: The task that sends a snapshot, by receiving member; a member gets one snapshot at a
        #: time.
        self._sending: dict[int, asyncio.Task[None]] = {}
        #: The members whose snapshot task still runs although its outcome is already reported.
        self._reported: set[int] = set()
        #: By member, the seconds to wait before a retry if the next snapshot transfer fails.
        self._pauses: dict[int, float] = {}
        self._retries: set[asyncio.TimerHandle] = set()
        self._stopped = False

    def send(self, message: Message, network: Network) -> None:
        """Start sending the store's present state to the member that Raft's SNAPSHOT names.

        After losing and regaining leadership Raft may ask while an earlier snapshot is still being
        sent. The end of the earlier snapshot then serves both requests, and Raft finds out what is
        still missing.
        """
        earlier = self._sending.get(message.to)
        if earlier is not None:
            if message.to in self._reported:
                # The earlier transfer has already reported its outcome, and will not report again.
                # Raft would wait for ever, so send a new snapshot as soon as the earlier task ends.
                earlier.add_done_callback(lambda _: self.send(message, network))
            return
        if self._stopped:
            return
        self._reported.discard(message.to)
        task = asyncio.get_running_loop().create_task(self._send(message, network))
        self._sending[message.to] = task
        task.add_done_callback(lambda _: self._sending.pop(message.to))

    async def _send(self, message: Message, network: Network) -> None:
        """Export the store and send it under its own index, which may be newer than Raft's."""
        # Once the network has the snapshot, the network reports the outcome to Raft.
        handed_on = False
        try:
            await self._committer.flush()
            async with self._storage.backend.export(self._receiver) as export:
                applied, conf_state = state_of(export.table(META_TABLE))
                message = replace(message, snapshot=Snapshot(*applied, conf_state))
                _log.info("sending a snapshot", to=self._name(message.to), index=applied[0])
                handed_on = True
                await network.send_snapshot(message, export)
        except (OSError, lmdb.Error, CorruptStoreError) as error:
            _log.warn("cannot send a snapshot", to=self._name(message.to), error=str(error))
        except Exception as error:  # noqa: BLE001 - nobody awaits this task
            if not memory.note(error, "cannot send a snapshot"):
                _log.exception("cannot send a snapshot", to=self._name(message.to))
        if not handed_on:
            self.ended(message.to, ok=False)

    def ended(self, member: int, *, ok: bool) -> None:
        """Report the outcome of sending a snapshot to Raft, a failure only after a pause."""
        if self._stopped:
            return
        if member in self._sending:
            self._reported.add(member)
        if ok:
            self._pauses.pop(member, None)
            self._report(member, ok=True)
            return
        pause = self._pauses.get(member, RETRY_MIN)
        self._pauses[member] = min(2 * pause, RETRY_MAX)

        def report() -> None:
            self._retries.discard(timer)
            self._report(member, ok=False)

        timer = asyncio.get_running_loop().call_later(pause, report)
        self._retries.add(timer)

    def _report(self, member: int, ok: bool) -> None:
        """Tell Raft whether a member got its snapshot; after a failure Raft soon asks again."""
        self._driver.raft.report_snapshot(member, ok)
        self._driver.process()

    def arriving(self, path: Path, size: int) -> IncomingSnapshot:
        """Start checking and indexing an arriving snapshot file; the caller closes the result."""
        self._arriving = IncomingSnapshot(path, size)
        return self._arriving

    def received(self, message: Message, path: Path) -> None:
        """Remember the received file that belongs to a SNAPSHOT message, for `install`."""
        assert message.snapshot
        self._received = (message.snapshot.index, path)

    async def install(self, snapshot: Snapshot, reload: Callable[[int], None]) -> None:
        """Replace the store with the received snapshot; call `reload` with the old revision."""
        assert self._received
        index, path = self._received
        assert index == snapshot.index
        self._received = None
        marks = received_meta(index, snapshot.term, self._storage.identity.cluster_id)
        arriving, self._arriving = self._arriving, None
        await self._storage.store.install(path, marks, reload, arriving)
        self._committer.installed(snapshot.index, snapshot.term)
        _log.info("installed a snapshot", index=snapshot.index, term=snapshot.term)

    def stop(self) -> None:
        """Cancel the snapshots that are being sent."""
        self._stopped = True
        for task in self._sending.values():
            task.cancel()
        for timer in self._retries:
            timer.cancel()
