"""No file appears beside a segment that another program has replaced."""

from contextlib import closing

import pytest

from pykvd.common.files.pinned_paths import LostError, Pins
from pykvd.store.wal.filesystem import OsFileSystem
from tests.harness.files import contents, swap_for_copy


@pytest.mark.parametrize(
    "change",
    [
        lambda files, log: files.open(log / "2.wal", create=True),
        lambda files, log: files.rename(log / "next.tmp", log / "2.wal"),
    ],
)
def test_no_new_segment_is_made_after_another_program_replaced_the_current_segment(
    tmp_path, change
):
    for name in ("1.wal", "next.tmp"):
        (tmp_path / name).touch()
    with closing(Pins()) as pins:
        log = pins.pin(tmp_path)
        pins.pin(tmp_path / "1.wal")
        swap_for_copy(tmp_path / "1.wal")
        before = contents(tmp_path)
        with pytest.raises(LostError, match=r"1\.wal was replaced"):
            change(OsFileSystem(), log)
    assert contents(tmp_path) == before
