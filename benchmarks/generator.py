"""Runs one workload from several processes at once and merges what they counted."""

import asyncio
import gc
import multiprocessing
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from dataclasses import dataclass
from importlib import import_module
from typing import Self

import uvloop

from benchmarks.closed_loop import Outcome, Share
from benchmarks.errors import BenchmarkError
from benchmarks.report import CPU, RATE
from benchmarks.workload import Workload
from pykvd.net.tls.self_signed import KeyPair

_TIMEOUT_SECONDS = 60.0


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
        ports: Sequence[int],
        duration: Duration,
        cpu_seconds: Callable[[], float],
        certificate: KeyPair | None = None,
    ) -> dict[str, float]:
        """Run `workload` on the members at `ports`, of which the first leads.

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
                workload.run,
                Share(ports[0], index, processes, begin_ns, end_ns, tuple(ports[1:]), certificate),
            )
            for index in range(processes)
        ]
        try:
            cores = _cores(cpu_seconds, begin, duration)
        finally:
            outcome = _merge(shares, duration)
        if not outcome.latencies.count:
            raise BenchmarkError("nothing was answered in the measured time")
        rate = outcome.latencies.count / duration.measured_seconds
        return {
            RATE: rate,
            CPU: cores / rate * 1e6,
            "mean latency, ms": outcome.latencies.mean / 1e6,
            "median latency, ms": outcome.latencies.percentile(50) / 1e6,
            "p99 latency, ms": outcome.latencies.percentile(99) / 1e6,
            "cores of the load generator": outcome.busy,
        }


def _cores(cpu_seconds: Callable[[], float], begin: float, duration: Duration) -> float:
    """How many cores the servers keep busy in the measured time."""
    time.sleep(max(0, begin - time.monotonic()))
    before, began = cpu_seconds(), time.monotonic()
    time.sleep(max(0, begin + duration.measured_seconds - began))
    return (cpu_seconds() - before) / (time.monotonic() - began)


def _merge(shares: list[Future[Outcome]], duration: Duration) -> Outcome:
    merged = Outcome()
    timeout = duration.warm_up_seconds + duration.measured_seconds + _TIMEOUT_SECONDS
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
    """Makes a generator process import the workloads, and leaves the next call to another."""
    import_module("benchmarks.workloads")
    time.sleep(0.3)


def _run_share(load: Callable[[Share], Awaitable[Outcome]], share: Share) -> Outcome:
    """Runs in a generator process."""

    async def run() -> Outcome:
        cpu_begin, begin = time.process_time(), time.monotonic()
        outcome = await load(share)
        outcome.busy = (time.process_time() - cpu_begin) / (time.monotonic() - begin)
        await asyncio.sleep(0)  # lets the closed connections say goodbye
        return outcome

    return uvloop.run(run())
