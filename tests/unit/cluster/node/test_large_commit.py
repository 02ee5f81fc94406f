"""A commit that is long because of its records is no disk that hangs."""

import threading

import pytest

from pykvd.cluster.node.disks import WatchedFile
from pykvd.store.mvcc.backend.environment import Environment
from tests.unit.store.mvcc.disk import Disk


@pytest.mark.parametrize(("records", "seconds"), [(10, 1), (100_000, 3)])
def test_a_backend_commit_with_many_records_may_take_longer_before_it_counts_as_a_disk_stall(
    monkeypatch, records, seconds
):
    begun, go = threading.Event(), threading.Event()
    disk = Disk()
    monkeypatch.setattr(Environment, "write", lambda *_: (begun.set(), go.wait()))
    try:
        disk.store.begin()
        for number in range(records):
            disk.store.put(b"%d" % number, b"", 0)
        disk.store.end()
        disk.backend.commit()
        assert begun.wait(60)
        watched, waited = WatchedFile("store", lambda: disk.directory, disk.backend.writing, 0.9), 0
        watched.tick(0.0)
        while not watched.stalls:
            watched.tick(1.0)
            waited += 1
        assert waited == seconds
    finally:
        go.set()
        disk.remove()
