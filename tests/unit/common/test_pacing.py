"""A large file keeps its disk only for a short time at once, and still gets most of its speed."""

import os

import pytest

from pykvd.common import pacing
from pykvd.common.slices import Slices
from pykvd.store.archive.stores import DirectoryStore


@pytest.mark.parametrize(
    ("latency", "rate", "longest"),
    [(0.0001, 3e9, 0.01), (0.001, 50e6, 0.013), (0.02, 150e6, 0.05), (0.001, 10e6, 0.06)],
)
def test_slices_follow_the_disk(latency, rate, longest):
    slices = Slices(pacing.SLICE_BYTES_MIN, pacing.SLICE_BYTES_MAX, pacing.SLICE_S)
    for _ in range(20):
        slices.took(seconds := latency + slices.size / rate)
        assert seconds < longest
    assert slices.size / seconds > rate / 2


def test_they_grow_slowly_and_shrink_at_once():
    slices, sizes = Slices(10, 50, 1), []
    for seconds in (0, 0, 0, 2, 100):
        slices.took(seconds)
        sizes.append(slices.size)
    assert sizes == [20, 40, 50, 25, 10]


@pytest.fixture
def synced(monkeypatch):
    sizes = []
    monkeypatch.setattr(pacing, "SLICE_BYTES_MAX", 10_000)
    monkeypatch.setattr(pacing, "sync_data", lambda file: sizes.append(os.fstat(file).st_size))
    return sizes


def test_short_writes_lose_nothing(tmp_path, synced):
    data = os.urandom(25_000)
    with (tmp_path / "file").open("wb", buffering=0) as file:
        pacer = pacing.Pacer(file.fileno(), lambda some: file.write(some[:3000]))
        assert [pacer.write(data[:7]), pacer.write(data[7:])] == [7, len(data) - 7]
    assert ((tmp_path / "file").read_bytes(), synced) == (data, [10_000, 20_000])


@pytest.mark.parametrize(("kind", "syncs"), [("ext4", 2), ("fuse.s3fs", 0), ("nfs4", 0), ("", 0)])
def test_only_a_local_archive_is_synced_in_slices(tmp_path, monkeypatch, synced, kind, syncs):
    monkeypatch.setattr(pacing, "MOUNTS", tmp_path / "mounts")
    device = tmp_path.stat().st_dev
    if kind:
        own = f"2 1 {os.major(device)}:{os.minor(device)} / /b rw shared:1 - {kind} b rw"
        pacing.MOUNTS.write_text(f"1 1 0:0 / /a rw - nfs a rw\n{own}\n")
    assert DirectoryStore(tmp_path).write("history/object", [bytes(25_000)]) == 25_000
    assert len(synced) == syncs
