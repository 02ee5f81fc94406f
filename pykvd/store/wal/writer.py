"""Group commit by a thread that owns the log.

While one batch is being written and synced, submissions queue up; the thread then takes all of them
and makes them durable with one write and one sync. A single submission waits only for its own sync.

The thread needs the interpreter lock twice for a batch. Another thread that releases and retakes
the lock more often than `sys.getswitchinterval()`, as a busy event loop does, delays it, by seconds
at the default of 5 ms: a process that uses this class should set the interval to 0.1-0.2 ms.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from pykvd.common.clocks import perf_counter
from pykvd.common.histogram import DISK_BOUNDS, Histogram
from pykvd.common.logs import get_logger
from pykvd.store.wal.errors import WalError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.store.wal.log import Wal
    from pykvd.store.wal.record import Record

__all__ = ["WalWriter"]


QUICK_S = 0.0005
"""`commit_now` syncs on the caller's thread only if the average latency is below this."""
BURST_S = 0.005
"""And only so soon after the last write, where the handover would limit the rate. A sync that hangs
on the caller's thread stops reads too."""
_SMOOTHING = 0.1
STALL_S = 1.0
"""The writer thread logs a sync on the caller's thread that takes this long."""

_log = get_logger("disk")


class _Submission:
    def __init__(self, records: Sequence[Record], done: Callable[[], None]) -> None:
        self.records = records
        self.done = done


class _Release(NamedTuple):
    before: int


class _Stop(NamedTuple):
    pass


_Task: TypeAlias = _Submission | _Release | _Stop


class WalWriter:
    """Appends records to the log on its own thread, with one sync for all that are waiting.

    It owns `wal`, and closes it in the end. `on_failure` is called once, on the writer's thread,
    with the error that ended it. After that no `done` is called, since nothing more is known to be
    durable.
    """

    def __init__(self, wal: Wal, on_failure: Callable[[BaseException], None]) -> None:
        self._wal = wal
        self._on_failure = on_failure
        self._tasks: SimpleQueue[_Task] = SimpleQueue()
        self._owner = threading.Lock()
        self._average_s = self._written_at = 0.0
        #: When `commit_now` began the write that is in progress on its caller's thread; 0 if there
        #: is none.
        self._caller_since = 0.0
        self.sync_seconds = Histogram(DISK_BOUNDS)
        """The latency until a batch is durable, in seconds; its write and sync are one call."""
        self._worker = threading.Thread(target=self._run, name="pykvd-wal", daemon=True)
        self._worker.start()

    def submit(self, records: Sequence[Record], done: Callable[[], None]) -> None:
        """Make the records durable, in the order of the calls, then call `done`.

        Returns at once; can be called from any thread. `done` runs on the writer's thread and
        should only pass the news on. `records` must not change afterwards. Without records, it
        only brings the log to the required format.
        """
        self._tasks.put(_Submission(records, done))

    def commit_now(self, records: Sequence[Record]) -> bool:
        """Sync records on the caller's thread if that is faster than the writer thread would be.

        It is faster in a burst of writes on a fast and idle disk.

        Passing a single small batch to the thread and back takes as long as its sync. If it returns
        False, `submit` the records. Call it only when all earlier submissions with entries or a
        hard state are done.
        """
        pays = self._average_s <= QUICK_S and perf_counter() - self._written_at < BURST_S
        if not pays or not self._owner.acquire(blocking=False):
            return False
        self._caller_since = perf_counter()
        try:
            self._write(records)
        except WalError:
            # The log remembers the failure, so the writer thread gets the same error for these
            # records and reports it.
            return False
        finally:
            self._caller_since = 0.0
            self._owner.release()
        return True

    def _write(self, records: Sequence[Record]) -> None:
        started = perf_counter()
        self._wal.commit(records)
        self._written_at = perf_counter()
        taken = self._written_at - started
        self.sync_seconds.observe(taken)
        # Cap each sync's latency in the moving average, so that one slow sync does not make the
        # disk seem slow. A sync that took STALL_S or longer replaces the average at once.
        weight = _SMOOTHING if taken < STALL_S else 1.0
        self._average_s += weight * (min(taken, 4 * QUICK_S) - self._average_s)

    @property
    def written_bytes(self) -> int:
        """Bytes of records written since the log was opened."""
        return self._wal.written_bytes

    def release(self, index: int) -> None:
        """Delete old segments (`Wal.release`) once everything submitted before is durable."""
        self._tasks.put(_Release(index))

    def stop(self) -> None:
        """Finish what was submitted, close the log, and join the thread; safe to call twice."""
        self._tasks.put(_Stop())
        self._worker.join()

    def _run(self) -> None:
        try:
            going = True
            while going:
                tasks = self._take()
                with self._owner:
                    going = self._commit(tasks)
            self._wal.close()
        except BaseException as error:  # noqa: BLE001
            # Pass every error to the writer's owner, which decides what happens next.
            self._close_after_failure()
            self._on_failure(error)

    def _take(self) -> list[_Task]:
        """Take everything from the queue; waits for the first item."""
        tasks = [self._wait()]
        while not self._tasks.empty():
            tasks.append(self._tasks.get())
        return tasks

    def _wait(self) -> _Task:
        """Wait for the next task; meanwhile log a warning if a sync on a caller's thread hangs."""
        log_at = STALL_S
        while True:
            # Wake up periodically to check whether a sync on the caller's thread (`commit_now`)
            # hangs. Such a sync only begins shortly after another write, so an idle log needs no
            # wake-ups.
            is_quiet = perf_counter() - self._written_at > BURST_S + STALL_S
            timeout = None if is_quiet and not self._caller_since else STALL_S
            try:
                return self._tasks.get(timeout=timeout)
            except Empty:
                since = self._caller_since
            waited = perf_counter() - since if since else 0.0
            if waited < STALL_S:
                log_at = STALL_S
            elif waited >= log_at:
                log_at = 2 * waited
                _log.warn(
                    "slow disk: a write to the log has not finished, and the server waits for it",
                    path=self._wal.directory,
                    waited=f"{waited:.1f}s",
                )

    def _commit(self, tasks: list[_Task]) -> bool:
        """Commit all items with one write and one sync; returns False to stop."""
        records: list[Record] = []
        waiting: list[Callable[[], None]] = []
        releases: list[int] = []
        going = True
        for task in tasks:
            if isinstance(task, _Submission):
                records += task.records
                waiting.append(task.done)
            elif isinstance(task, _Release):
                releases.append(task.before)
            else:
                going = False
        if records:
            self._write(records)
        elif waiting:
            self._wal.update_format()
        for done in waiting:
            done()
        if releases:
            self._wal.release(max(releases))
        return going

    def _close_after_failure(self) -> None:
        with suppress(OSError):
            self._wal.close()
