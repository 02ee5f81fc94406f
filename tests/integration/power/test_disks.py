"""The model of the disks loses what a real disk may lose, and nothing else."""

from pathlib import Path
from random import Random

import pytest

from tests.integration.power.disks import Disks, Loss, read_image, write_image
from tests.integration.power.file import PAGE, SECTOR
from tests.integration.power.journal import Op, Record

TOP, A, B = 1, 2, 3
CREATE_A, CREATE_B = Record(Op.CREATE, TOP, A, b"a"), Record(Op.CREATE, TOP, B, b"b")


def write(data, offset=0, inode=A):
    return Record(Op.WRITE, inode, offset, data)


def sync(inode):
    return Record(Op.SYNC_BEGIN, inode), Record(Op.SYNC_END, inode)


def images(records, loss):
    disks, rng = Disks({"disk": TOP}), Random(0)
    for record in records:
        disks.apply(record)
    return [disks.image("disk", loss, rng) for _ in range(300)]


def contents(*records, loss=Loss.ANY):
    """What cuts leave in the file "a", whose name is durable."""
    return {image[Path("a")] for image in images([CREATE_A, *sync(TOP), *records], loss)}


def names(*records, loss):
    return {" ".join(sorted(map(str, image))) for image in images(records, loss)}


def test_after_a_power_cut_a_page_holds_any_version_since_its_last_sync():
    records = write(b"0"), write(b"1"), *sync(A), write(b"2"), write(b"3")
    assert contents(*records) == {b"1", b"2", b"3"}
    assert contents(*records, loss=Loss.ALL) == {b"1"}
    assert contents(*records, loss=Loss.NOTHING) == {b"3"}


def test_a_simulated_power_cut_can_tear_an_unsynced_write_at_sector_boundaries():
    old, new = b"o" * SECTOR, b"n" * SECTOR
    found = contents(write(old + old), *sync(A), write(new + new))
    assert found == {old + old, old + new, new + old, new + new}


def test_a_simulated_power_cut_can_persist_a_files_size_and_content_independently():
    assert contents(write(b"a"), *sync(A), write(b"b", 1)) == {b"a", b"a\0", b"ab"}
    assert contents(write(b"ab"), *sync(A), Record(Op.RESIZE, A, 1)) == {b"a", b"a\0", b"ab"}


def test_a_write_made_during_an_fsync_may_be_lost_in_a_simulated_power_cut():
    begin, end = sync(A)
    assert contents(write(b"1"), begin, write(b"2"), end) == {b"1", b"2"}


def test_a_synchronous_write_makes_only_its_own_pages_survive_a_power_cut():
    found = contents(write(b"a"), write(b"b", PAGE), Record(Op.SYNC_RANGE, A, PAGE, b"1"))
    assert {(each[:1], each[PAGE:]) for each in found} == {(b"a", b"b"), (b"\0", b"b")}


@pytest.mark.parametrize(
    ("syncs", "ordered", "unordered"),
    [
        ((), {"", "a", "a b"}, {"", "a", "b", "a b"}),
        (sync(A), {"a", "a b"}, {"", "a", "b", "a b"}),
        (sync(B), {"a b"}, {"", "a", "b", "a b"}),
        (sync(TOP), {"a b"}, {"a b"}),
    ],
)
def test_a_power_cut_loses_unsynced_directory_entries_in_order_only_in_ordered_mode(
    syncs, ordered, unordered
):
    assert names(CREATE_A, CREATE_B, *syncs, loss=Loss.ORDERED) == ordered
    assert names(CREATE_A, CREATE_B, *syncs, loss=Loss.ANY) == unordered


def test_a_power_cut_that_loses_a_directory_entry_also_loses_the_files_inside():
    records = Record(Op.MKDIR, TOP, A, b"a"), Record(Op.CREATE, A, B, b"b"), *sync(A)
    assert names(*records, loss=Loss.ANY) == {"", "a a/b"}


def test_a_removed_file_may_reappear_until_its_directory_is_synced():
    records = CREATE_A, *sync(TOP), Record(Op.REMOVE, TOP, 0, b"a")
    assert names(*records, loss=Loss.ANY) == {"", "a"}
    assert names(*records, *sync(TOP), loss=Loss.ANY) == {""}


def test_a_renamed_file_surely_survives_a_power_cut_only_after_file_and_directory_fsync():
    written = write(b"old"), *sync(A), CREATE_B, write(b"new", inode=B)
    rename = Record(Op.RENAME, TOP, TOP, b"b/a")
    assert contents(*written, *sync(B), rename, *sync(TOP)) == {b"new"}
    assert contents(*written, *sync(B), rename) == {b"old", b"new"}
    assert contents(*written, rename, *sync(TOP)) == {b"", b"\0\0\0", b"new"}


def test_preexisting_files_loaded_into_the_disk_model_survive_a_power_cut(tmp_path):
    image = {Path("a"): None, Path("a/b"): b"content"}
    (tmp_path / "earlier").touch()
    write_image(image, tmp_path)
    disks = Disks({"disk": tmp_path.stat().st_ino})
    disks.adopt("disk", tmp_path)
    assert disks.image("disk", Loss.ALL, Random(0)) == read_image(tmp_path) == image
