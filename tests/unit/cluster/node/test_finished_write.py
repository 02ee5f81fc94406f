"""The metric of a hung write ends with that write, not with the next tick."""

from pathlib import Path

from pykvd.cluster.node.disks import WatchedFile


def test_the_stall_timer_of_a_file_resets_when_its_write_finishes():
    writes = [1]
    watched = WatchedFile("log", Path, lambda: (writes[-1], 0), 9)
    watched.tick(0)
    watched.tick(5)
    assert watched.outstanding() == 5
    writes.append(2)
    assert watched.outstanding() == 0
