"""Counters of the store's disk work."""

from pykvd.common.histogram import DISK_BOUNDS, Histogram, exponential

#: Upper bounds, in seconds, for work on the whole file (etcd's).
DEFRAGMENT_BOUNDS = exponential(0.1, 2, 13)
COPY_BOUNDS = exponential(0.01, 2, 17)
HASH_BOUNDS = exponential(0.01, 2, 15)


class BackendStatistics:
    """Totals since the backend was opened; durations in seconds."""

    def __init__(self) -> None:
        self.commit_seconds = Histogram(DISK_BOUNDS)
        self.defragment_seconds = Histogram(DEFRAGMENT_BOUNDS)
        #: Defragmentations in progress.
        self.defragmenting = 0
        self.copy_seconds = Histogram(COPY_BOUNDS)
        #: Durations of hashing the whole file, and the records up to a revision.
        self.hash_seconds = Histogram(HASH_BOUNDS)
        self.hash_revision_seconds = Histogram(HASH_BOUNDS)
        #: Bytes of committed records.
        self.record_bytes = 0
