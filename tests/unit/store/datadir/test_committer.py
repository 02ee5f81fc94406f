"""The log is released behind the store by the number of entries, and by their size."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from pykvd.store.datadir.committer import RELEASE_BYTES, Committer
from pykvd.store.mvcc.backend.backend import QUEUED_BATCH_BYTES
from tests.unit.store.mvcc.disk import Disk, put_alone, since


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.remove()


def released(disk: Disk, *, entries: int, value_bytes: int, refused: bool = False) -> list[int]:
    """The indexes up to which the log is released, if every tenth entry asks for it."""
    marks: list[int] = []

    async def apply() -> None:
        committer = Committer(
            disk.backend,
            (0, 0),
            interval=60.0,
            limit=1000,
            snapshot_count=10,
            advanced=lambda index, _term: marks.append(index),
        )
        for index in range(1, entries + 1):
            if not refused:
                put_alone(disk.store, b"k", bytes(value_bytes))
            committer.applied(index, 1, value_bytes)
            await committer.flush()

    disk.run(apply())
    return marks


def test_the_wal_is_released_after_a_number_of_small_entries(disk: Disk) -> None:
    assert released(disk, entries=25, value_bytes=1) == [10, 20]


@pytest.mark.parametrize("refused", [False, True])
def test_the_wal_is_released_by_size_when_entries_are_large(disk: Disk, refused: bool) -> None:
    """An entry is a batch of requests, so ten thousand of them can be gigabytes."""
    assert released(disk, entries=5, value_bytes=RELEASE_BYTES // 2, refused=refused) == [2, 4]


def test_writes_queued_behind_a_long_backend_job_are_committed_in_several_batches(
    disk: Disk,
) -> None:
    backend, marks, over = disk.backend, [], threading.Event()

    async def apply() -> None:
        committer = Committer(
            backend,
            (0, 0),
            interval=60,
            limit=1,
            snapshot_count=1,
            advanced=lambda index, _: marks.append(index),
        )
        job = asyncio.ensure_future(backend.read(lambda _: over.wait(60)))
        await asyncio.sleep(0)
        waits = set()
        for index in range(1, 7):
            put_alone(disk.store, b"k", bytes(QUEUED_BATCH_BYTES // 2))
            committer.applied(index, 1, 0)
            waits.add(backend.writing())
        queued = since(backend, 0, 9)
        over.set()
        await asyncio.gather(job, committer.flush())
        assert len(waits) == 1, "a job that hangs would go unnoticed"
        assert queued == list(backend.scan(0, 1 << 90))

    disk.run(apply())
    assert (marks, backend.uncommitted_bytes, backend.statistics.bulk_commits) == (
        [1, 3, 5, 6],
        0,
        2,
    )
