"""On a full disk the log lives on the blocks that it has."""

from pykvd.store.wal import HardState, Wal
from pykvd.store.wal.log import segment_paths
from tests.unit.store.wal.support import entries


def test_opening_the_wal_keeps_its_preallocated_blocks(tmp_path):
    Wal.create(tmp_path, b"", sync=False).close()
    (segment,) = segment_paths(tmp_path)
    size = segment.stat().st_size
    wal, _ = Wal.open(tmp_path, sync=False)
    assert segment.stat().st_size == size
    wal.close()


def test_a_new_segment_is_postponed_until_the_disk_has_room(tmp_path):
    wal = Wal.create(tmp_path, b"", segment_bytes=512, sync=False)
    wal.may_cut = lambda: False
    for term in range(100):
        wal.commit([HardState(term, 0, 0)])
    assert len(segment_paths(tmp_path)) == 1
    wal.may_cut = lambda: True
    wal.commit([HardState(100, 0, 0)])
    wal.close()
    wal, replay = Wal.open(tmp_path, sync=False)
    wal.close()
    assert (len(segment_paths(tmp_path)), replay.hard_state.term) == (2, 100)


def test_without_free_file_descriptors_the_wal_segment_grows_to_its_maximum_before_rotating(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("pykvd.store.wal.log.can_open", lambda _: False)
    monkeypatch.setattr("pykvd.store.wal.log.SEGMENT_BYTES_MAX", 2500)
    wal = Wal.create(tmp_path, b"", segment_bytes=512, sync=False)
    counts = []
    for index in range(1, 5):
        wal.commit(entries(index, index, size=1000))
        counts.append(len(segment_paths(tmp_path)))
    wal.close()
    assert counts == [1, 1, 1, 2]
