"""Metrics of the process: the delay of its event loop, and the disk and memory left for it."""

import asyncio
import os
import resource
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from pykvd.common.exposition import Family, counter, gauge, gauges, histogram, labels
from pykvd.common.histogram import REQUEST_BOUNDS, Histogram
from pykvd.common.open_files import client_budget
from pykvd.common.timer_coalescing import on_beat
from pykvd.config import Config

#: Seconds between two measurements of the event loop's lag.
SAMPLE_INTERVAL_S = 0.25

_PROC = Path("/proc/self")
_NO_LIMIT = 2**64 - 1


class LoopLag:
    """Measures how late a timer fires, which is the delay that any request may have."""

    def __init__(self) -> None:
        self.seconds = Histogram(REQUEST_BOUNDS)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._cpu_at_start: tuple[float, float] | None = None

    def start(self) -> None:
        """Start measuring; the work of the member's start does not count."""
        self._cpu_at_start = _thread_cpu()
        self._arm()

    def _arm(self) -> None:
        now = self._loop.time()
        due = now + on_beat(now, SAMPLE_INTERVAL_S)
        self._timer = self._loop.call_at(due, self._sample, due)

    def _sample(self, due: float) -> None:
        self.seconds.observe(max(0.0, self._loop.time() - due))
        self._arm()

    def stop(self) -> None:
        """Stop measuring the event loop's lag."""
        if self._timer:
            self._timer.cancel()

    def families(self) -> Iterator[Family]:
        """Yield the metrics of the loop; call it on the loop's thread."""
        yield histogram(
            "pykvd_loop_lag_seconds", "How late a timer of the event loop fired.", self.seconds
        )
        now = _thread_cpu()
        start = self._cpu_at_start or now
        yield counter(
            "pykvd_loop_cpu_seconds_total", "CPU time of the event loop.", now[0] - start[0]
        )
        yield counter(
            "pykvd_loop_cpu_wait_seconds_total",
            "Time for which the event loop had work but no CPU.",
            now[1] - start[1],
        )


def _thread_cpu() -> tuple[float, float]:
    """Seconds that this thread has run, and has waited on a run queue (0 without /proc)."""
    try:
        # The second field is the time spent waiting for a CPU; see Linux's
        # Documentation/scheduler/sched-stats.rst.
        waited_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    except OSError:
        waited_ns = 0
    return time.thread_time(), waited_ns / 1e9


def families(worker_pids: Iterable[int] = ()) -> Iterator[Family]:
    """Yield metrics of memory, CPU time and file descriptors; none without /proc."""
    try:
        fields = (_PROC / "stat").read_bytes().rpartition(b")")[2].split()
        descriptors = len(os.listdir(_PROC / "fd"))
    except OSError:
        return
    # The indexes are proc(5)'s field numbers minus 3, because `fields` begins with field 3; utime
    # is field 14.
    user = int(fields[11])
    system = int(fields[12])
    threads = int(fields[17])
    started = int(fields[19])
    virtual = int(fields[20])
    resident = int(fields[21])
    booted = _boot_time()
    tick = os.sysconf("SC_CLK_TCK")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    yield counter("process_cpu_seconds_total", "CPU time in seconds.", (user + system) / tick)
    yield gauge("process_open_fds", "Open file descriptors.", descriptors)
    yield gauge("process_max_fds", "Limit on open file descriptors.", limit)
    # Each worker process inherits the descriptor limit and has its own budget, so report the
    # process that uses the most.
    most = max([descriptors, *map(_descriptors_of, worker_pids)])
    yield gauge("pykvd_descriptors_used", "Open descriptors of the process with the most.", most)
    text = "Open descriptors at which a process refuses clients."
    yield gauge("pykvd_descriptors_budget", text, client_budget())
    yield gauge("os_fd_used", "Open file descriptors.", descriptors)
    yield gauge("os_fd_limit", "Limit on open file descriptors.", limit)
    yield gauge("process_virtual_memory_bytes", "Virtual memory, mapped files too.", virtual)
    yield gauge("process_virtual_memory_max_bytes", "Limit on virtual memory.", _virtual_limit())
    yield from _traffic()
    yield gauge(
        "process_resident_memory_bytes",
        "Memory in use, mapped pages of the store too.",
        resident * os.sysconf("SC_PAGE_SIZE"),
    )
    yield gauge("process_threads", "Threads.", threads)
    yield gauge(
        "process_start_time_seconds", "Start, in seconds since the epoch.", booted + started / tick
    )


def _descriptors_of(pid: int) -> int:
    try:
        return len(os.listdir(_PROC.with_name(str(pid)) / "fd"))
    # The worker process has just ended.
    except OSError:
        return 0


def _virtual_limit() -> int:
    """Return the address space limit; the largest number if unlimited, as Go's client does."""
    limit = resource.getrlimit(resource.RLIMIT_AS)[0]
    return _NO_LIMIT if limit == resource.RLIM_INFINITY else limit


def _traffic() -> Iterator[Family]:
    """Bytes of all IP packets of the process's network namespace, if /proc has them."""
    try:
        lines = (_PROC / "net/netstat").read_text().splitlines()
    except OSError:
        return
    rows = [line.split()[1:] for line in lines if line.startswith("IpExt:")]
    octets = dict(zip(*rows, strict=True)) if len(rows) == 2 else {}
    for name, text, field in (
        ("receive", "Bytes received by the network namespace.", "InOctets"),
        ("transmit", "Bytes sent by the network namespace.", "OutOctets"),
    ):
        if field in octets:
            yield counter(f"process_network_{name}_bytes_total", text, int(octets[field]))


@cache
def _boot_time() -> float:
    """When the machine was started, in seconds since the epoch."""
    # Compute the boot time from clocks, because systemd's ProcSubset=pid hides /proc/stat.
    return time.clock_gettime(time.CLOCK_REALTIME) - time.clock_gettime(time.CLOCK_BOOTTIME)


def resources(config: Config, memory: tuple[int, int] | None) -> Iterator[Family]:
    """Yield the metrics of free disk space and of memory, as far as they are known.

    `memory` has the bytes that are used, and those that are left.
    """
    samples = []
    for flag, path in (("data-dir", config.data_dir), ("wal-dir", config.wal_dir)):
        # Skip a directory that cannot be examined, such as an unset --wal-dir.
        with suppress(OSError):
            disk = os.statvfs(path)
            # Some file systems report no size, and so get no sample.
            if disk.f_blocks:
                samples.append((labels(flag=flag), disk.f_bavail * disk.f_frsize))
    yield gauges("pykvd_disk_available_bytes", "Free space for the directory of a flag.", samples)
    if memory:
        used, left = memory
        yield gauge("pykvd_memory_used_bytes", "Memory in use, without mapped files.", used)
        text = "That, and what its machine and its control groups have left."
        yield gauge("pykvd_memory_usable_bytes", text, used + left)
