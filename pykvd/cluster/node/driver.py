"""Drives the Raft core: its entries to the log, its messages to the network, its commits to apply.

The order of steps is the one that `pykvd.raft.Ready` asks for. Writes overlap: a Ready is handed to
the log's thread while older ones are still being synced, and a leader sends its appends to the
followers before its own disk has them (thesis 10.2.1).
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from pykvd.common.errors import Failure
from pykvd.common.histogram import Histogram
from pykvd.raft import (
    Entry,
    Message,
    MessageKind,
    RawNode,
    ReadState,
    Ready,
    Snapshot,
    SoftState,
)
from pykvd.store import wal as records
from pykvd.store.apply.commands import has_one_command

#: Entries up to this size come from few callers; larger ones from many, for whom batching pays.
SMALL_BYTES = 1024
#: An entry of one command comes from one caller at any size; up to this one it syncs as fast.
SINGLE_BYTES = 16 << 10


class LogWriter(Protocol):
    """What the driver needs of `WalWriter`."""

    sync_seconds: Histogram

    def submit(self, records: Sequence[records.Record], done: Callable[[], None]) -> None:
        """Make the records durable in order, then call `done`, on any thread."""

    def commit_now(self, records: Sequence[records.Record]) -> bool:
        """Make the records durable before returning; False where that is not advisable now."""

    def release(self, index: int) -> None:
        """Delete what lies before the last snapshot mark at or below `index`."""

    def stop(self) -> None:
        """Finish what was submitted and close."""


class Owner(Protocol):
    """The node, as the driver calls it with Raft's decisions, always on the loop."""

    def role_changed(self, state: SoftState) -> None:
        """Follow a change of this member's role, or of the leader that it knows."""

    def term_changed(self, term: int) -> None:
        """Handle the start of a new term."""

    def apply(self, entries: Sequence[Entry]) -> None:
        """Apply committed entries in order, now or in later loop iterations."""

    def reads_confirmed(self, states: Sequence[ReadState]) -> None:
        """Run these reads once their index is applied."""

    def iteration_done(self) -> None:
        """Called after everything that Raft had ready was handed over."""

    def send(self, messages: Sequence[Message], *, at_once: bool = False) -> None:
        """Send messages without files; with `at_once` now, not at the end of the loop iteration."""

    def send_snapshot(self, message: Message) -> None:
        """Send the present state with this message."""

    async def install(self, snapshot: Snapshot) -> None:
        """Replace the state by the received one."""

    def failed(self, error: BaseException) -> None:
        """Stop the member, which has failed."""


class RaftDriver:
    """One member's Raft core with its log."""

    def __init__(self, raft: RawNode, log: LogWriter, owner: Owner) -> None:
        self.raft = raft
        self._log = log
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._term = raft.status().term
        self._unsaved: list[records.Record] = []
        #: Readys that have not been reported to Raft as durable yet.
        self._unconfirmed: deque[Ready] = deque()
        #: A small write that is synced in the next loop iteration, with its number.
        self._held: tuple[list[records.Record], int] | None = None
        self._installing: asyncio.Task[None] | None = None
        self._stopped = False

    @property
    def installing(self) -> bool:
        """Whether a snapshot is being installed."""
        return self._installing is not None

    def writing(self) -> int:
        """The number of the oldest Ready that waits for the log's disk; 0 if there is none."""
        return self._unconfirmed[0].number if self._unconfirmed else 0

    async def settled(self) -> None:
        """Wait until no snapshot is being installed. Raises RpcError when the member stops."""
        while self._installing:
            if self._stopped:
                raise Failure.STOPPED.error()
            await asyncio.wait([self._installing])

    def process(self) -> None:
        """Process everything that Raft has ready."""
        while self._installing is None and not self._stopped and self.raft.has_ready():
            self._take(self.raft.ready())
        if not self._stopped:
            self._owner.iteration_done()

    def _take(self, ready: Ready) -> None:
        quick = self._is_quick(ready)
        if ready.messages:
            self._send(ready.messages, at_once=quick)
        if ready.hard_state and ready.hard_state.term != self._term:
            self._term = ready.hard_state.term
            self._owner.term_changed(self._term)
        if ready.soft_state:
            self._owner.role_changed(ready.soft_state)
        if ready.snapshot is None:
            self._save(ready, quick=quick)
        else:
            self._installing = self._loop.create_task(self._install(ready))
        if ready.committed_entries:
            self._owner.apply(ready.committed_entries)
        if ready.read_states and not self._stopped:
            self._owner.reads_confirmed(ready.read_states)

    def _is_quick(self, ready: Ready) -> bool:
        """Whether this comes from few callers: it is small, and no earlier write is in progress."""
        if self._unconfirmed:
            return False
        entries = ready.entries
        if not entries:
            return True
        if len(entries) == 1 and has_one_command(entries[0].data):
            return len(entries[0].data) <= SINGLE_BYTES
        return sum(len(each.data) for each in entries) <= SMALL_BYTES

    def _send(self, messages: Sequence[Message], *, at_once: bool) -> None:
        plain = [message for message in messages if message.kind is not MessageKind.SNAPSHOT]
        if plain:
            # A commit index alone waits for the next append.
            at_once = at_once and any(each.kind is not MessageKind.COMMIT for each in plain)
            self._owner.send(plain, at_once=at_once)
        for message in messages:
            if message.kind is MessageKind.SNAPSHOT:
                self._owner.send_snapshot(message)

    # Durability

    async def _install(self, ready: Ready) -> None:
        """Install the state first: the log must not be marked before the store has it."""
        assert ready.snapshot
        try:
            await self._owner.install(ready.snapshot)
        except Exception as error:  # noqa: BLE001 - no state is left to continue from
            self._installing = None
            self._owner.failed(error)
            return
        self._unsaved.append(records.Snapshot(ready.snapshot.index, ready.snapshot.term))
        self._installing = None
        self._save(ready, quick=False)
        self.process()

    def _save(self, ready: Ready, *, quick: bool) -> None:
        """Write a Ready to the log; a quick write is synced on the loop, which cuts latency."""
        self._unconfirmed.append(ready)
        for entry in ready.entries:
            self._unsaved.append(
                records.EntryRecord(entry.term, entry.index, entry.kind, entry.data)
            )
        if ready.hard_state:
            state = ready.hard_state
            self._unsaved.append(records.HardState(state.term, state.vote, state.commit))
        if not ready.must_sync:
            # Losing a commit index is harmless: it is written again with the next entries.
            self._confirm(0)
            return
        batch, self._unsaved = self._unsaved, []
        number = ready.number
        self._submit_held()
        if not quick:
            self._submit(batch, number)
        elif ready.messages:  # which leave at the end of this loop iteration
            self._held = batch, number
            self._loop.call_soon(self._write_held)
        elif self._log.commit_now(batch):
            self._confirm(number, at_once=True)
        else:
            self._submit(batch, number)

    def _submit(self, batch: list[records.Record], number: int) -> None:
        def durable() -> None:
            self._loop.call_soon_threadsafe(self._persisted, number)

        self._log.submit(batch, durable)

    def _write_held(self) -> None:
        """Sync the write that waited until its messages had left, if nothing came after it."""
        if self._held and not self._stopped:
            (batch, number), self._held = self._held, None
            if self._log.commit_now(batch):
                self._persisted(number)
            else:
                self._submit(batch, number)

    def _submit_held(self) -> None:
        """Pass the write that still waits to the log's thread, before any later one."""
        if self._held:
            (batch, number), self._held = self._held, None
            self._submit(batch, number)

    def _persisted(self, number: int) -> None:
        if self._stopped:
            return
        self._confirm(number)
        self.process()

    def _confirm(self, durable: int, *, at_once: bool = False) -> None:
        """Report to Raft as durable all Readys up to `durable`, and following ones without a sync.

        A Ready that needs no sync still has to wait for earlier ones that do.
        """
        number = 0
        promises: list[Message] = []
        while self._unconfirmed:
            oldest = self._unconfirmed[0]
            if oldest.must_sync and oldest.number > durable:
                break
            self._unconfirmed.popleft()
            number = oldest.number
            promises += oldest.persisted_messages
        if number:
            self.raft.persisted(number)
        if promises:
            self._owner.send(promises, at_once=at_once)

    def release(self, index: int, term: int, keep: int, spare_bytes: int) -> None:
        """Release the log up to `index`, which the store has; Raft keeps `keep` more entries.

        They serve followers that are a little behind; others get a snapshot. While a snapshot is
        being sent, the log after it stays too, up to `spare_bytes`, or the follower would need
        another one.
        """
        self._log.submit([records.Snapshot(index, term)], lambda: None)
        self._log.release(index)
        first = self.raft.status().first_index
        if index - keep >= first:
            self.raft.compact(index - keep, spare_bytes)

    def stop(self) -> None:
        """Stop processing what Raft has ready."""
        self._stopped = True
        self._submit_held()
        if self._installing:
            self._installing.cancel()
