"""Applies committed entries in order, a few milliseconds in each loop iteration.

An entry may pause between two of its commands, and inside a long one. Meanwhile Raft goes on and
reads see the last whole revision. Nothing is committed to the store's file until the entry is
whole, so after a crash the log replays all of it.
"""

import asyncio

# Import `sleep` by name. Otherwise the compiled module would call the mock of a program that
# patches `asyncio.sleep`.
from asyncio import sleep
from collections import deque
from collections.abc import Callable, Sequence

from pykvd.cluster.node.write.batches import Batches
from pykvd.common.steps import APPLY_SLICE_S, Work
from pykvd.raft import Entry
from pykvd.store.datadir.committer import Committer
from pykvd.store.watch.hub import Hub


class ApplyQueue:
    """Queues committed entries and applies them in order, one time slice per loop iteration.

    It calls `process` after it has resumed applying, and `not_applied` when applying has failed.
    """

    def __init__(
        self,
        apply: Callable[[Entry], Work[None]],
        applied: Callable[[Entry], None],
        batches: Batches,
        committer: Committer,
        hub: Hub,
        process: Callable[[], None],
        not_applied: Callable[[Entry, Exception], None],
    ) -> None:
        self._apply = apply
        self._applied = applied
        self._batches = batches
        self._committer = committer
        self._hub = hub
        self._process = process
        self._not_applied = not_applied
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[Entry] = deque()
        #: The remaining steps of the oldest waiting entry, if applying it has begun and paused.
        self._work: Work[None] | None = None
        self._after_entry: list[Callable[[], None]] = []
        self._resuming = self._blocked = self._stopped = False

    def add(self, entries: Sequence[Entry]) -> None:
        """Queue committed entries, and apply as many now as the time slice allows."""
        self._waiting += entries
        self._run()

    @property
    def term(self) -> int:
        """The Raft term of the entry whose application has paused."""
        return self._waiting[0].term

    def block(self) -> None:
        """Pause applying after the present step, until `unblock` is called."""
        self._blocked = True
        self._batches.cut_slice()

    def unblock(self) -> None:
        """Resume applying entries in the next loop iteration, after `block`."""
        self._blocked = False
        self._resume_soon()

    def after_entry(self, callback: Callable[[], None]) -> None:
        """Run `callback` when the paused entry is fully applied, or the member stops."""
        self._after_entry.append(callback)

    async def drained(self) -> None:
        """Wait until all entries are applied and their events sent, or the member stops."""
        while (self._waiting or self._hub.busy) and not self._stopped:  # noqa: ASYNC110 - rare and short
            await sleep(APPLY_SLICE_S)

    def _resume(self) -> None:
        self._resuming = False
        self._run()
        self._process()

    def _run(self) -> None:
        # Apply nothing while the watch hub is still sending earlier events. That bounds the memory
        # of the events.
        if not (self._hub.busy or self._blocked or self._stopped):
            self._batches.begin_slice()
            while self._waiting and not self._stopped and self._continue_first():
                if self._waiting and self._batches.overdue():
                    break
        self._resume_soon()

    def _resume_soon(self) -> None:
        if self._waiting and not (self._resuming or self._blocked or self._stopped):
            self._resuming = True
            self._loop.call_soon(self._resume)

    def _continue_first(self) -> bool:
        """Continue applying the oldest waiting entry; return whether it is now fully applied."""
        entry = self._waiting[0]
        work, self._work = self._work or self._apply(entry), None
        try:
            for _ in work:
                self._work = work
                self._committer.paused = True
                return False
        except Exception as error:  # noqa: BLE001 - no state is left to continue from
            self._not_applied(entry, error)
            return False
        self._waiting.popleft()
        self._applied(entry)
        if self._after_entry:
            self._call_back()
        return True

    def _call_back(self) -> None:
        callbacks, self._after_entry = self._after_entry, []
        for callback in callbacks:
            callback()

    def stop(self) -> None:
        """Stop applying entries; a half-applied entry is never committed to the store."""
        self._stopped = True
        work, self._work = self._work, None
        if work:
            work.close()
        self._call_back()
