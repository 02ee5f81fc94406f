"""When the store is committed, and when the log is released behind it."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from pykvd.store.datadir.committer import POSTPONED_BYTES_MAX, RELEASE_BYTES, Committer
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


def first_commit(
    disk: Disk,
    *,
    writes: int = 100,
    value_bytes: int = 1,
    entry_bytes: int = 1,
    max_interval: float = 50,
    snapshot_count: int = 1000,
    is_short: bool = False,
    removes: bool = False,
) -> int:
    """The second in which a commit begins, with a write each second and an interval of 4.5 s."""
    now = 0
    disk.loop.time = lambda: now

    async def apply() -> None:
        nonlocal now
        committer = Committer(
            disk.backend,
            (0, 0),
            interval=4.5,
            max_interval=max_interval,
            limit=1000,
            snapshot_count=snapshot_count,
            advanced=lambda *_: None,
        )
        committer.needs_size = lambda: is_short
        while now == 0 or disk.backend.pending_records:
            if now < writes:
                event = put_alone(disk.store, b"k", bytes(value_bytes))
                committer.applied(now + 1, 1, entry_bytes)
            if removes and now == 0:
                disk.backend.remove([event.record_id])
            now += 1
            # A timer that is due runs after this task in the next loop iteration.
            await asyncio.sleep(0)
            await asyncio.sleep(0)

    disk.run(apply())
    return now


@pytest.mark.parametrize(("writes", "second"), [(1, 5), (3, 7), (20, 24), (100, 50)])
def test_a_commit_waits_while_small_writes_keep_coming_but_not_beyond_its_maximum(
    disk: Disk, writes: int, second: int
) -> None:
    assert first_commit(disk, writes=writes) == second


@pytest.mark.parametrize(
    "reason",
    [
        {"max_interval": 4.5},
        {"value_bytes": POSTPONED_BYTES_MAX // 4},
        {"entry_bytes": POSTPONED_BYTES_MAX // 4},
        {"snapshot_count": 3},
        {"is_short": True},
        {"removes": True},
    ],
    ids=lambda reason: next(iter(reason)),
)
def test_a_commit_that_is_needed_is_not_postponed(disk: Disk, reason: dict) -> None:
    assert first_commit(disk, **reason) == 5
