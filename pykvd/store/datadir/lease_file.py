"""Records when each lease of a lone member ends, so that its next start can deduct the downtime.

The file has a line of JSON, and then a record for each grant and renewal, which is written before
the response. A kill loses none of them. They are not synced, so a power cut may: the first line
therefore says, durably, up to which TTL leases may have been renewed. Whatever is in doubt is left
out, and those leases run from the time that the log has.

A thread writes a renewal's record, with an end that is AHEAD_S too late. So the next renewals need
not wait for a disk that stalls. A stop writes the exact ends.
"""

import asyncio
import json
import os
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, lru_cache, partial
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common import formats
from pykvd.common.files import durable
from pykvd.common.seccomp import is_unfiltered
from pykvd.common.threads import ThreadPool
from pykvd.store.lessor import Lease, Lessor

if TYPE_CHECKING:
    from concurrent.futures import Future

#: A record of the lease file: a lease id, and the host's uptime at which the lease ends. Records
#: are aligned, so none spans two disk sectors.
RECORD = Struct(">qd")
#: The lease file is rewritten once its appended records outnumber the leases by this many.
SPARE_RECORDS = 1 << 16
#: The lease file is rewritten once the wall clock has moved against the uptime by more than this
#: many seconds.
DRIFT_S = 0.1
#: A renewal records an end that is this many seconds later than the lease's true end, so the next
#: renewals need not wait for a write. After a kill, the lease may live that much longer.
AHEAD_S = 30.0
#: A renewed lease gets at most one record in this many seconds; `covers` waits at most as long for
#: the record to be written.
STEP_S = 0.5

Job = Callable[[], None]
"""A blocking write of bytes that the event loop has prepared."""
_UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
#: The result of adjtimex(2) for a clock that is not synchronised, and a buffer size that fits the
#: call's structure.
_TIME_ERROR = 5
_TIMEX_BYTES = 512


class Time(NamedTuple):
    """A reading of the host's clocks. Uptimes compare only if `boot` is the same and not empty."""

    boot: str
    uptime: float
    wall: float
    is_synced: bool | None = None
    """Whether a time service keeps the wall clock right; None if the kernel does not say."""

    def is_same_boot(self, other: "Time") -> bool:
        """Whether the host is known not to have restarted in between."""
        return bool(self.boot) and self.boot == other.boot

    def since(self, then: "Time") -> float:
        """Return the seconds that are known to have passed since the clock reading `then`."""
        if self.is_same_boot(then):
            return self.uptime - then.uptime
        passed = max(0, self.wall - then.wall)
        # Distrust the wall clock only if it was synchronised at one reading and not at the other. A
        # host that never has a time service must trust its clock, or no downtime would count.
        is_doubtful = {self.is_synced, then.is_synced} == {True, False}
        return min(passed, self.uptime) if is_doubtful else passed


def host_time() -> Time:
    """Read the host's boot id, uptime and wall clock, and whether that clock is synchronised."""
    uptime = time.clock_gettime(_UPTIME)
    return Time(_boot(), uptime, time.time(), _is_synced(int(uptime)))


@lru_cache(1)
def _is_synced(_second: int) -> bool | None:
    state = _clock_state()()
    return None if state < 0 else state != _TIME_ERROR


@cache
def _boot() -> str:
    words = []
    with suppress(OSError):
        for name in ("sys/kernel/random/boot_id", "self/timens_offsets"):
            words += Path("/proc", name).read_text().split()
    return " ".join(words)


@cache
def _clock_state() -> Callable[[], int]:
    """Return a function that reads the clock's state with Linux's adjtimex, or gives -1 on failure.

    adjtimex changes nothing if its structure is all zeros.
    """
    with suppress(OSError, ImportError, AttributeError):
        if is_unfiltered():
            # Import ctypes only here, because some builds of Python lack it.
            import ctypes  # noqa: PLC0415

            call = ctypes.CDLL(None).adjtimex
            return lambda: call(ctypes.create_string_buffer(_TIMEX_BYTES))
    return lambda: -1


class LeaseFile:
    """Records when a lone member's leases end, so that its next start can deduct the downtime.

    An instance serves one start, in the Raft `term`, of the store with the identity `store`.
    """

    def __init__(
        self, path: Path, lessor: Lessor, store: str, term: int, now: Callable[[], Time] = host_time
    ) -> None:
        self._path = path
        self._lessor = lessor
        self._store = store
        self._term = term
        self._now = now
        self._ends: dict[int, float] = {}
        #: The lease object last seen for each id, which tells a renewal from a new lease with the
        #: same id.
        self._known: dict[int, Lease] = {}
        #: The expiry times recorded for renewed leases, which are AHEAD_S later than the true ones
        #: so that not every renewal needs a write. `_ahead` has those given to the writing thread,
        #: `_written` those that the thread has written.
        self._ahead: dict[int, float] = {}
        self._written: dict[int, float] = {}
        self._thread: ThreadPool | None = ThreadPool(1, "pykvd-leases")
        self._last_job: Future[None] | None = None
        #: After a reboot, the wall-clock times at which the leases end. They are used once the wall
        #: clock is synchronised.
        self._wall_ends: dict[int, float] = {}
        #: The clock reading in the lease file's first line; None until this start has written the
        #: file.
        self._saved: Time | None = None
        self._has_failed = False
        #: The lease file stays open for appending until `stop`, because each lock and each queue
        #: claim appends a record.
        self._descriptor = -1
        self._renewed = self._appended = 0

    def read(self) -> dict[int, float]:
        """The seconds that each lease has left; a lease is left out if that is in doubt."""
        try:
            line, _, records = self._path.read_bytes().partition(b"\n")
            head = json.loads(line)
            # Use the lease file only if it is from the previous Raft term. Each start of a lone
            # member raises the term by one, so any other term means that a server may have renewed
            # leases without updating the file.
            expected = formats.DAEMON_LEASES, self._store, self._term - 1
            if (head["format"], head["store"], head["term"]) != expected:
                return {}
            then = Time(*head["time"])
            now = self._now()
            uptime = then.uptime + now.since(then)
            doubtful = 0 if now.is_same_boot(then) else int(head["renewed"])
        except (OSError, ValueError, LookupError, TypeError):
            return {}
        ends = dict(RECORD.iter_unpack(records[: len(records) - len(records) % RECORD.size]))
        left = {
            lease.id: min(lease.remaining or lease.ttl, ends[lease.id] - uptime)
            for lease in self._lessor.leases.values()
            if lease.id in ends and lease.ttl > doubtful
        }
        if then.is_synced and not (now.is_synced or now.is_same_boot(then)):
            self._wall_ends = {each: ends[each] - then.uptime + then.wall for each in left}
        return left

    def catch_up(self, lessor_now: float) -> None:
        """Deduct a reboot's downtime from the leases, once the wall clock is synchronised.

        Call this method regularly.
        """
        if not (self._wall_ends and (now := self._now()).is_synced):
            return
        ends = self._wall_ends
        self._wall_ends = {}
        lessor = self._lessor
        left = {
            each: ends[each] - now.wall
            for each in ends.keys() & self._ends.keys() & lessor.leases.keys()
            if max(0, ends[each] - now.wall) < self._ends[each] - now.uptime
        }
        # Turn off the lessor's callback while the downtime is deducted from the leases, or the
        # lease file would record that as a renewal.
        lessor.on_started = None
        lessor.resume(left, lessor_now)
        lessor.on_started = self._started
        self._ends |= {each: now.uptime + seconds for each, seconds in left.items()}
        self._in_thread(self._rewriting(self._renewed))

    def follow(self, left: Mapping[int, float]) -> None:
        """Start recording the leases' expiry times; `left` has their seconds from the old file."""
        uptime = self._now().uptime
        for lease in () if self._lessor.frozen else self._lessor.leases.values():
            self._ends[lease.id] = uptime + left.get(lease.id, lease.remaining or lease.ttl)
            self._known[lease.id] = lease
        self._lessor.on_started = self._started
        self._save()

    def _started(self, lease: Lease) -> None:
        self._wall_ends.pop(lease.id, None)
        before = self._known.get(lease.id)
        self._known[lease.id] = lease
        end = self._ends[lease.id] = self._now().uptime + lease.ttl
        if before is not lease or not self._thread:
            # Write a new lease's record directly instead of on the writing thread. That is unlikely
            # to block: the grant was just synced to the write-ahead log, so the disk is not
            # stalled.
            self.flush()
            self._ahead.pop(lease.id, None)
            self._written.pop(lease.id, None)
            self._recording(lease, end, is_first=before is None)()
        elif end + AHEAD_S >= self._ahead.get(lease.id, 0) + STEP_S:
            end = self._ahead[lease.id] = end + AHEAD_S
            record = self._recording(lease, end, is_first=False)
            self._in_thread(partial(self._write_ahead, record, lease.id, end))

    def _write_ahead(self, record: Job, lease_id: int, end: float) -> None:
        record()
        self._written[lease_id] = end

    async def covers(self, lease_id: int) -> bool:
        """Whether a lease's last renewal is in the lease file; waits briefly for the write."""
        if self._last_job and not self._is_written(lease_id):
            await asyncio.wait([asyncio.wrap_future(self._last_job)], timeout=STEP_S)
        return self._is_written(lease_id)

    def _is_written(self, lease_id: int) -> bool:
        return lease_id not in self._ahead or self._written.get(lease_id, 0) >= self._ends[lease_id]

    def _recording(self, lease: Lease, end: float, *, is_first: bool) -> Job:
        self._appended += 1
        if not is_first and lease.ttl > self._renewed:
            return self._rewriting(renewed=2 * lease.ttl)
        if self._saved and self._may_append():
            return partial(self._append, RECORD.pack(lease.id, end))
        return self._rewriting(self._renewed)

    def _may_append(self) -> bool:
        return self._appended < len(self._lessor.leases) + SPARE_RECORDS

    def check(self) -> None:
        """Rewrite the lease file after a failed write, or if the wall clock was set.

        Call this method regularly.
        """
        now = self._now()
        then = self._saved or now
        drift = abs(now.wall - then.wall - (now.uptime - then.uptime))
        is_due = self._has_failed or drift > DRIFT_S or now.is_synced != then.is_synced
        if is_due and (self._last_job is None or self._last_job.done()):
            self._in_thread(self._rewriting(self._renewed))

    def stop(self) -> None:
        """Save the leases' exact expiry times, and stop the thread that writes the lease file.

        The times are saved durably; later renewals are recorded without the thread.
        """
        if self._thread:
            self._thread.shutdown()
        self._thread = None
        self._ahead.clear()
        self._save()

    def flush(self) -> None:
        """Block until the thread has written everything."""
        if self._last_job:
            self._last_job.result()

    def _in_thread(self, job: Job) -> None:
        assert self._thread
        self._last_job = self._thread.submit(job)

    def _save(self) -> None:
        if self._ends or self._saved:
            self._rewriting(renewed=0)()

    def _rewriting(self, renewed: int) -> Job:
        now = self._now()
        for table in (self._ends, self._known, self._ahead, self._written):
            for gone in set(table) - self._lessor.leases.keys():
                del table[gone]
        head = {"format": formats.DAEMON_LEASES, "store": self._store, "term": self._term}
        line = json.dumps(head | {"time": now, "renewed": renewed}).encode()
        line += b" " * (-(len(line) + 1) % RECORD.size) + b"\n"
        records = b"".join(RECORD.pack(*each) for each in (self._ends | self._ahead).items())
        self._saved = now
        self._renewed = renewed
        self._appended = 0
        return partial(self._rewrite, line + records)

    # The following methods block on the disk. A failed write removes the lease file, so that no
    # outdated file is left.

    def _append(self, record: bytes) -> None:
        with suppress(OSError):
            if self._descriptor < 0:
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
            is_whole = os.write(self._descriptor, record) == len(record)
            if is_whole and os.fstat(self._descriptor).st_nlink:
                if not self._thread:
                    self._close()
                return
        self._remove()

    def _close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def _rewrite(self, data: bytes) -> None:
        self._close()
        # Try twice: on a full disk, the second attempt can use the space of the removed old file.
        for _ in range(2):
            with suppress(OSError):
                durable.write_file(self._path, data, 0o600)
                self._has_failed = False
                return
            self._remove()

    def _remove(self) -> None:
        self._has_failed = True
        self._close()
        with suppress(OSError):
            self._path.unlink()
            durable.sync(self._path.parent)
