"""A member does not take its own bulk work for a slow disk."""

from itertools import count
from pathlib import Path

import pytest

from pykvd.cluster.node.disks import DiskWatch, WatchedFile
from pykvd.common.histogram import DISK_BOUNDS, Histogram


def watching(syncs, bulk_writes, write=0):
    log = WatchedFile("log", Path, lambda: (write, 0), 1)
    return DiskWatch(log, WatchedFile("store", Path, lambda: (0, 0), 1), syncs, 1, bulk_writes)


def test_the_disk_latency_estimate_ignores_syncs_made_during_the_members_own_bulk_io():
    syncs, slices = Histogram(DISK_BOUNDS), [0]
    disks = watching(syncs, lambda: slices[0])
    for seconds, is_busy, expected in (0.001, False, 0.001), (0.3, True, 0.001), (0.3, False, 0.3):
        for _ in range(20):
            slices[0] += is_busy
            disks.tick(0.1)
            syncs.observe(seconds)
            disks.tick(0.1)
        assert disks.sync == pytest.approx(expected)


def test_a_hung_disk_write_is_reported_as_a_stall_even_during_bulk_work():
    disks = watching(Histogram(DISK_BOUNDS), count().__next__, write=1)
    for _ in range(3):
        disks.tick(0.5)
    assert disks.stalled
