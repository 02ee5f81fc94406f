"""Metrics of the room that the machine has left for a member: on its disks and in memory."""

import os
from collections.abc import Iterator
from contextlib import suppress

from pykvd.api.metrics.exposition import Family, gauge, gauges, labels
from pykvd.config import Config


def families(config: Config, memory: tuple[int, int] | None) -> Iterator[Family]:
    """Yield what is known; `memory` has the bytes that are used, and those that are left."""
    samples = []
    for flag, path in (("data-dir", config.data_dir), ("wal-dir", config.wal_dir)):
        with suppress(OSError):  # also if there is no --wal-dir
            disk = os.statvfs(path)
            if disk.f_blocks:  # some file systems tell no size
                samples.append((labels(flag=flag), disk.f_bavail * disk.f_frsize))
    yield gauges("pykvd_disk_available_bytes", "Free space for the directory of a flag.", samples)
    if memory:
        used, left = memory
        yield gauge("pykvd_memory_used_bytes", "Memory in use, without mapped files.", used)
        text = "That, and what its machine and its control groups have left."
        yield gauge("pykvd_memory_usable_bytes", text, used + left)
