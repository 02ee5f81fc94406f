"""The file `member/old-times`."""

import pytest

from pykvd.store.datadir.old_times import OldTimes


def test_auto_compactions_saved_samples_map_times_to_revisions_and_drop_compacted_revisions(
    tmp_path,
):
    (tmp_path / "old-times").write_text("1\n100 5\n200 9\n")
    times = OldTimes(tmp_path)
    assert [times.revision_at(at) for at in (99, 100, 199, 200)] == [0, 5, 5, 9]
    times.note(300, 12, compacted=5)
    assert (tmp_path / "old-times").read_text() == "1\n200 9\n300 12\n"


@pytest.mark.parametrize("content", [b"", b"2\n100 5\n", b"1\n100 5\n200", b"\xff\0"])
def test_an_unreadable_file_of_auto_compaction_time_samples_maps_any_time_to_revision_0(
    tmp_path, content
):
    (tmp_path / "old-times").write_bytes(content)
    assert OldTimes(tmp_path).revision_at(1000) == 0
