"""The metric of a hung write ends with that write, not with the next tick."""

from pathlib import Path

from pykvd.cluster.node.disks import WatchedFile


def test_the_disk_stall_duration_drops_to_zero_as_soon_as_the_hung_write_finishes():
    writes = [1]
    watched = WatchedFile("log", Path, lambda: (writes[-1], 0), 9)
    watched.tick(0)
    watched.tick(5)
    assert watched.outstanding() == 5
    writes.append(2)
    assert watched.outstanding() == 0
