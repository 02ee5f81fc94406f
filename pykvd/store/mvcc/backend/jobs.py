"""The store's thread, which runs jobs one at a time and in order, and the counters of its work."""

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Protocol

from pykvd.common.histogram import DISK_BOUNDS, Histogram, exponential

#: The histogram buckets, in seconds, for the durations of work on the whole file; the same as
#: etcd's.
DEFRAGMENT_BOUNDS = exponential(0.1, 2, 13)
COPY_BOUNDS = exponential(0.01, 2, 17)
HASH_BOUNDS = exponential(0.01, 2, 15)


class Jobs(Protocol):
    """The interface for running a backend's disk jobs in order, on a thread or in simulation."""

    running: Callable[[], None] | None
    """The job in progress."""

    def put(self, job: Callable[[], None]) -> None:
        """Run a job after all earlier ones."""

    def finish(self) -> None:
        """Return when every job is done; no more may follow."""


class JobThread:
    """The thread that runs a backend's jobs one at a time, in order.

    `on_failure` is called once, on the thread, when a job fails; no job runs after that.
    """

    def __init__(self, on_failure: Callable[[BaseException], None]) -> None:
        self.running: Callable[[], None] | None = None
        self._on_failure = on_failure
        self._jobs: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="pykvd-backend", daemon=True)
        self._thread.start()

    def put(self, job: Callable[[], None]) -> None:
        """Run a job after all earlier ones."""
        self._jobs.put(job)

    def finish(self) -> None:
        """Return when every job is done; no more may follow."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        failed = False
        while (job := self._jobs.get()) is not None:
            if failed:
                continue
            self.running = job
            try:
                job()
            except Exception as error:  # noqa: BLE001
                # Any failure of a job stops the store, whatever the error's type.
                failed = True
                self._on_failure(error)
            self.running = None


class BackendStatistics:
    """A backend's counters and histograms since it was opened; durations are in seconds."""

    def __init__(self) -> None:
        self.commit_seconds = Histogram(DISK_BOUNDS)
        self.defragment_seconds = Histogram(DEFRAGMENT_BOUNDS)
        #: The number of defragmentations in progress.
        self.defragmenting = 0
        self.copy_seconds = Histogram(COPY_BOUNDS)
        #: Durations of hashing the whole file, and the records up to a revision.
        self.hash_seconds = Histogram(HASH_BOUNDS)
        self.hash_revision_seconds = Histogram(HASH_BOUNDS)
        #: The number of commits that removed records, or that had queued up behind a long job.
        self.bulk_commits = 0
        #: The total bytes of the records that have been handed to commits.
        self.record_bytes = 0
