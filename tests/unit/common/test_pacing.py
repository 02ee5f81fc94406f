"""A large file keeps its disk only for a short time at once, and still gets most of its speed."""

import os
from random import Random
from statistics import mean

import pytest

from pykvd.common import pacing
from pykvd.common.slices import Slices
from pykvd.store.archive.stores import DirectoryStore


def new_slices():
    return Slices(pacing.SLICE_BYTES_MIN, pacing.SLICE_BYTES_MAX, pacing.SLICE_S)


def copy(slices, size, rate, latency):
    """The seconds of each slice."""
    times = []
    while size > 0:
        times.append(latency() + min(size, slices.size) / rate)
        size -= slices.size
        slices.took(times[-1])
    return times


@pytest.mark.parametrize(
    ("latency", "rate", "longest"),
    [(0.0001, 3e9, 0.01), (0.001, 50e6, 0.013), (0.02, 150e6, 0.05), (0.001, 10e6, 0.06)],
)
def test_paced_writes_keep_each_fsync_short_yet_reach_half_of_the_disks_throughput(
    latency, rate, longest
):
    slices = new_slices()
    for _ in range(20):
        slices.took(seconds := latency + slices.size / rate)
        assert seconds < longest
    assert slices.size / seconds > rate / 2


def test_paced_writer_grows_its_chunk_size_gradually_and_shrinks_it_after_one_slow_fsync():
    slices, sizes = Slices(10, 50, 1), []
    for seconds in (0, 0, 0, 0, 0, 2, 100):
        slices.took(seconds)
        sizes.append(slices.size)
    assert sizes == [10, 10, 20, 40, 50, 25, 10]


@pytest.mark.parametrize("size", [64e6, 2e9])
def test_random_fsync_latency_at_most_doubles_the_duration_of_a_paced_copy(size):
    random = Random(1)
    runs = [copy(new_slices(), size, 200e6, lambda: random.uniform(0.004, 0.03)) for _ in range(20)]
    in_largest_slices = size / 200e6 + size / pacing.SLICE_BYTES_MAX * 0.017
    assert mean(map(sum, runs)) < 2 * in_largest_slices
    assert max(map(max, runs)) < 0.12


@pytest.mark.parametrize(("before", "after"), [(0.001, 0.03), (0.03, 0.001)])
def test_paced_fsyncs_adapt_to_a_changed_disk_latency_whether_it_rose_or_fell(before, after):
    times = []
    for first in (before, after):
        slices = new_slices()
        copy(slices, 100e6, 50e6, lambda first=first: first)
        times.append(max(copy(slices, 500e6, 50e6, lambda: after)[-20:]))
    assert times[0] == pytest.approx(times[1], rel=0.01)


@pytest.mark.parametrize("position", range(20))
def test_a_single_disk_stall_does_not_increase_the_bytes_per_fsync(position):
    latencies = iter([0.001] * position + [1.0])
    times = copy(new_slices(), 50e6, 50e6, lambda: next(latencies, 0.001))
    assert sorted(times)[-2] < 0.013


@pytest.fixture
def synced(monkeypatch):
    sizes = []
    monkeypatch.setattr(pacing, "SLICE_BYTES_MAX", 10_000)
    monkeypatch.setattr(pacing, "sync_data", lambda file: sizes.append(os.fstat(file).st_size))
    return sizes


def test_the_paced_writer_writes_all_data_despite_short_writes(tmp_path, synced):
    data = os.urandom(25_000)
    with (tmp_path / "file").open("wb", buffering=0) as file:
        pacer = pacing.Pacer(file.fileno(), lambda some: file.write(some[:3000]))
        assert [pacer.write(data[:7]), pacer.write(data[7:])] == [7, len(data) - 7]
    assert ((tmp_path / "file").read_bytes(), synced) == (data, [10_000, 20_000])


@pytest.mark.parametrize(("kind", "syncs"), [("ext4", 2), ("fuse.s3fs", 0), ("nfs4", 0), ("", 0)])
def test_backup_files_are_fsynced_incrementally_only_on_a_local_file_system(
    tmp_path, monkeypatch, synced, kind, syncs
):
    monkeypatch.setattr(pacing, "MOUNTS", tmp_path / "mounts")
    device = tmp_path.stat().st_dev
    if kind:
        own = f"2 1 {os.major(device)}:{os.minor(device)} / /b rw shared:1 - {kind} b rw"
        pacing.MOUNTS.write_text(f"1 1 0:0 / /a rw - nfs a rw\n{own}\n")
    assert DirectoryStore(tmp_path).write("history/object", [bytes(25_000)]) == 25_000
    assert len(synced) == syncs
