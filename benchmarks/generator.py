"""Runs one workload from several processes at once and merges what they counted."""

import asyncio
import gc
import multiprocessing
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass
from typing import Self

import uvloop

from benchmarks.closed_loop import Outcome, Share
from benchmarks.errors import BenchmarkError
from benchmarks.workload import Figures, Workload
from benchmarks.workloads import BY_NAME
from pykvd.net.tls.self_signed import KeyPair

_PATIENCE_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Duration:
    """How long the callers run before anything counts, and how long everything counts."""

    warm_up_seconds: float
    measured_seconds: float


class Generator:
    """A pool of load-generating processes, used as a context manager."""

    def __init__(self, processes: int) -> None:
        self._processes = processes
        self._pool = ProcessPoolExecutor(
            processes, multiprocessing.get_context("spawn"), initializer=gc.disable
        )

    def __enter__(self) -> Self:
        """Start every process, so that imports do not eat into the first warm-up."""
        for started in [self._pool.submit(_occupy) for _ in range(self._processes)]:
            started.result()
        return self

    def __exit__(self, *exc: object) -> None:
        self._pool.shutdown(cancel_futures=True)

    def measure(
        self,
        workload: Workload,
        port: int,
        duration: Duration,
        followers: Iterable[int] = (),
        *,
        certificate: KeyPair | None = None,
        cpu_seconds: Callable[[], float] | None = None,
    ) -> Figures:
        """Run `workload` on the server at `port`, or on the cluster that it leads.

        `cpu_seconds` gives the servers' CPU time; it is called when the measured time begins and
        when it ends. Raises BenchmarkError for any failed call.
        """
        processes = 1 if workload.single_process else self._processes
        begin = time.monotonic() + workload.connect_seconds + duration.warm_up_seconds
        begin_ns = int(begin * 1e9)
        end_ns = begin_ns + int(duration.measured_seconds * 1e9)
        shares = [
            self._pool.submit(
                _run_share,
                workload.row.name,
                Share(port, index, processes, begin_ns, end_ns, tuple(followers), certificate),
            )
            for index in range(processes)
        ]
        try:
            cores = _cores(cpu_seconds, begin, duration) if cpu_seconds else None
        finally:
            outcome = _merge(shares, duration)
        if not outcome.latencies.count:
            raise BenchmarkError("nothing was answered in the measured time")
        return workload.figures(outcome, duration.measured_seconds, cores)


def _cores(cpu_seconds: Callable[[], float], begin: float, duration: Duration) -> float:
    """How many cores the servers keep busy in the measured time."""
    time.sleep(max(0, begin - time.monotonic()))
    before, began = cpu_seconds(), time.monotonic()
    time.sleep(max(0, begin + duration.measured_seconds - began))
    return (cpu_seconds() - before) / (time.monotonic() - began)


def _merge(shares: list[Future[Outcome]], duration: Duration) -> Outcome:
    merged = Outcome()
    timeout = duration.warm_up_seconds + duration.measured_seconds + _PATIENCE_SECONDS
    failures = []
    for share in shares:
        try:
            merged.merge(share.result(timeout))
        except (BenchmarkError, OSError) as error:
            failures.append(error)
    if failures:
        raise BenchmarkError(str(failures[0])) from failures[0]
    return merged


def _occupy() -> None:
    """Makes a generator process import this module, and leaves the next call to another one."""
    time.sleep(0.3)


def _run_share(name: str, share: Share) -> Outcome:
    """Runs in a generator process."""

    async def run() -> Outcome:
        cpu_begin, begin = time.process_time(), time.monotonic()
        outcome = await BY_NAME[name].run(share)
        outcome.busy = (time.process_time() - cpu_begin) / (time.monotonic() - begin)
        await asyncio.sleep(0)  # lets the closed connections say goodbye
        return outcome

    return uvloop.run(run())
