"""What keeps the maintenance of a large store from delaying writes, counted in bytes and calls."""

import asyncio
import errno
import os
import threading
import tracemalloc
from contextlib import closing
from itertools import pairwise
from pathlib import Path

import pytest

from pykvd.common import pacing
from pykvd.common.files.pinned_paths import Pins
from pykvd.store.datadir import compaction_hashes, sweeper
from pykvd.store.datadir.committer import Committer
from pykvd.store.mvcc.backend import environment, export, read_ahead
from pykvd.store.mvcc.backend.environment import Environment
from tests.unit.store.mvcc.disk import Disk, put_alone

KEYS, VALUE_BYTES = 400, 10_000
BATCH, PAUSE = 100, 1e-4


@pytest.fixture
def disk():
    """A store that is half history."""
    made = Disk(recent_bytes=0)
    for number in range(2 * KEYS):
        put_alone(made.store, b"%d" % (number % KEYS), bytes(VALUE_BYTES))
    made.commit()
    yield made
    made.remove()


async def compact(disk):
    committer = Committer(
        disk.backend, (1, 1), interval=60, limit=1, snapshot_count=1, advanced=lambda *_: None
    )
    hashes = compaction_hashes.CompactionHashes(disk.store, committer, batch=BATCH, pause=PAUSE)
    sweeps = sweeper.Sweeper(disk.store, committer, hashes, batch=BATCH, pause=PAUSE)
    sweeps.resume()
    disk.store.compact(disk.store.revision)
    sweeps.start()
    await sweeps.swept()


async def back_up(disk):
    async with disk.backend.export() as whole:
        whole.open().read()


def reads_ahead(disk):
    """Whether the kernel has no advice to read the store's map at random."""
    maps = Path("/proc/self/smaps").read_text()
    own = maps.partition(f"{disk.backend.environment.path}/data.mdb")[2]
    return "rr" not in own.partition("VmFlags:")[2].partition("\n")[0].split()


@pytest.mark.skipif(not Path("/proc/self/smaps").exists(), reason="needs Linux")
@pytest.mark.parametrize(
    ("work", "owner", "name"),
    [
        (compact, Environment, "run"),
        (lambda disk: disk.backend.hash_revision(9, -1), Environment, "runs"),
        (lambda disk: disk.backend.hash(), Environment, "everything"),
    ],
)
def test_the_database_file_is_read_ahead_only_during_full_scans_such_as_compaction(
    disk, monkeypatch, work, owner, name
):
    seen, original = [], getattr(owner, name)
    monkeypatch.setattr(read_ahead, "LARGE_BYTES", 0)
    monkeypatch.setattr(owner, name, lambda *a: seen.append(reads_ahead(disk)) or original(*a))
    scanning = disk.backend.environment.scanning
    with closing(Pins()) as pins:
        scanning.file = pins.pin(scanning.file)  # as in a running member
        disk.run(work(disk))
    assert seen[0]
    assert not reads_ahead(disk)


def test_a_backup_reads_the_database_file_only_once_and_in_small_reads(disk, monkeypatch):
    sizes, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *given: sizes.append(given[1]) or pread(*given))
    disk.run(back_up(disk))
    assert 2 * KEYS * VALUE_BYTES < sum(sizes) < 1.15 * disk.backend.size_in_use
    assert max(sizes) < 300_000


def test_compaction_throttling_depends_on_the_number_of_records_not_their_size(disk, monkeypatch):
    pauses, sleep = [], asyncio.sleep
    monkeypatch.setattr(compaction_hashes, "SLICE_BYTES", VALUE_BYTES)
    monkeypatch.setattr(asyncio, "sleep", lambda delay: pauses.append(delay) or sleep(0))
    disk.run(compact(disk))
    assert sum(pauses) / PAUSE <= 4 * KEYS / BATCH + 1


def test_a_compaction_commits_its_removals_in_bounded_batches(disk, monkeypatch):
    removed, write = [], Environment.write

    def counting(self, records, deleted, *more):
        removed.append(len(deleted))
        write(self, records, deleted, *more)

    monkeypatch.setattr(sweeper, "PENDING_REMOVALS_MAX", BATCH)
    monkeypatch.setattr(Environment, "write", counting)
    disk.run(compact(disk))
    assert (sum(removed), max(removed)) == (KEYS, BATCH)


def test_committing_a_compaction_does_not_hold_all_removed_values_in_memory(disk):
    disk.store.compact(disk.store.revision)
    for _ in disk.store.sweep(BATCH):
        pass
    tracemalloc.start()
    try:
        disk.commit()
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < KEYS * VALUE_BYTES / 4
    disk.run(back_up(disk))  # checks the checksum


def test_loading_at_startup_keeps_few_large_values_in_memory_at_once(disk):
    sizes = [sum(map(len, records)) for _, records in disk.backend.environment.slices(1000)]
    assert sum(sizes) > 2 * KEYS * VALUE_BYTES
    assert max(sizes) < 600_000


def test_loading_at_startup_reads_many_large_values_per_system_call(disk, monkeypatch):
    reads, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *given: reads.append(given) or pread(*given))
    disk.store.load()
    assert len(reads) < 2 * KEYS / 8


@pytest.fixture
def slow_truncation(monkeypatch):
    """Files are freed in many pieces, of which the first waits until the test ends."""
    begun, ended, truncate = threading.Event(), threading.Event(), os.truncate

    def waiting(file, size):
        truncate(file, size)
        begun.set()
        ended.wait(5)
        ended.set()

    for thread in threading.enumerate():
        if thread.name == "pykvd-shrink":  # of an earlier test
            thread.join()
    monkeypatch.setattr(environment, "SHRINK_BYTES", 1 << 20)
    monkeypatch.setattr(os, "truncate", waiting)
    yield begun, ended
    ended.set()


def test_commits_do_not_wait_until_a_defragmented_file_is_freed(disk, slow_truncation):
    begun, ended = slow_truncation
    disk.run(disk.backend.defragment())
    assert begun.wait(5)
    put_alone(disk.store, b"later", b"value")
    disk.commit()
    assert not ended.is_set()
    directory = disk.backend.environment.path.parent
    assert [each.name for each in directory.iterdir()] == ["2"]


def test_startup_picks_the_live_database_while_an_unused_defragmented_copy_is_being_deleted(
    disk, slow_truncation
):
    begun, ended = slow_truncation
    store = disk.backend.environment
    removing = threading.Thread(target=store.successor(store.copy_to).remove)
    removing.start()
    assert begun.wait(5)
    found = environment.latest(store.path.parent)
    ended.set()
    removing.join()
    assert found == store.path


def test_a_defragmentation_syncs_its_copy_in_pieces(disk, monkeypatch):
    sizes = [0]
    monkeypatch.setattr(pacing, "SLICE_BYTES_MIN", export.PIPE_BYTES)
    monkeypatch.setattr(pacing, "SLICE_BYTES_MAX", export.PIPE_BYTES)
    for module, name in ((pacing, "sync_data"), (export, "sync_file")):
        monkeypatch.setattr(module, name, lambda file: sizes.append(os.fstat(file).st_size))
    disk.run(disk.backend.defragment())
    assert sizes[-1] == disk.backend.size
    assert max(after - before for before, after in pairwise(sizes)) == export.PIPE_BYTES


def test_a_defragmentation_that_fills_the_disk_keeps_the_old_file_and_leaks_no_thread(
    disk, monkeypatch
):
    def full(_file):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(pacing, "sync_data", full)
    with pytest.raises(OSError, match="No space"):
        disk.run(disk.backend.defragment())
    assert [each.name for each in disk.directory.iterdir()] == ["1"]
    assert not [each for each in threading.enumerate() if each.name.startswith("pykvd-export")]
    assert disk.store.get(b"0")
