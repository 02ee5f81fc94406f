"""Paths that stay with their files."""

import errno
import os
import posix
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from pykvd.common.files import durable, pinned_paths
from pykvd.common.files.oserrors import opening
from pykvd.common.logs import get_logger, open_log
from tests.harness.files import contents, swap_for_copy


@pytest.fixture
def pins(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.makedirs("data/sub")
    Path("data/file").touch()
    with closing(pinned_paths.Pins()) as pins:
        yield pins


CHANGES = [
    lambda top: durable.write_file(top / "file", b"new"),
    lambda top: durable.rename(top / "file", (top / "sub" / "x").with_suffix(".tmp")),
    lambda top: durable.make_directory((top / "x").with_name("a") / "b"),
    lambda top: ((top / "sub").parent / "new").touch(),
    lambda top: min(top.iterdir()).unlink(),
    lambda top: next(top.glob("f*")).write_text("new"),
    lambda top: shutil.rmtree(top / "sub"),
    lambda top: tempfile.mkdtemp(dir=top),
]


@pytest.mark.parametrize("change", CHANGES)
def test_writes_through_a_descriptor_pinned_path_reach_the_directory_after_it_is_renamed(
    pins, change
):
    top = pins.pin("data")
    moved = Path("data").rename("moved")
    before = contents(moved)
    change(top)
    assert contents(moved) != before
    assert os.listdir() == ["moved"]


@pytest.mark.parametrize("change", CHANGES)
def test_without_procfs_a_write_raises_if_the_open_data_directory_was_replaced_by_a_copy(
    pins, change, monkeypatch
):
    monkeypatch.setattr(pinned_paths, "DESCRIPTORS", "/nowhere")
    top = pins.pin("data")
    swap_for_copy(Path("data"))
    with pytest.raises(pinned_paths.LostError, match="data was replaced"):
        change(top)


def test_a_data_directory_deleted_after_first_use_is_reported_lost_and_not_recreated(pins):
    top = pins.pin("new")
    assert pins.loss() is None
    durable.make_directory(top / "sub")
    shutil.rmtree("new")
    with pytest.raises(FileNotFoundError):
        durable.make_directory(top / "sub")
    os.mkdir("new")
    assert "new was replaced" in str(pins.loss())


def test_file_errors_show_the_original_path_instead_of_the_file_descriptor_alias(pins):
    with pytest.raises(FileNotFoundError, match=r": 'data/none'$") as caught:
        (pins.pin("data") / "none").read_bytes()
    assert opening(caught.value) == "open data/none: no such file or directory"


def test_a_permission_error_from_stat_is_not_reported_as_a_missing_data_directory(
    pins, monkeypatch
):
    def refuse(_):
        raise OSError(errno.EACCES, "")

    pins.pin("data")
    with monkeypatch.context() as patch:
        patch.setattr(posix, "stat", refuse)
        assert pins.loss() is None


def test_closing_pinned_paths_frees_their_descriptors_and_makes_later_use_raise(pins):
    file = pins.pin("data") / "file"
    alias = os.fspath(file)
    pins.close()
    assert not os.path.exists(alias)
    with pytest.raises(pinned_paths.LostError):
        file.unlink()


def test_logging_continues_to_the_open_file_after_its_directory_is_deleted_and_recreated(pins):
    with open_log(outputs=[pins.pin("data") / "log"]), open("data/log") as file:
        shutil.rmtree("data")
        os.mkdir("data")
        get_logger().warn("last words")
        assert "last words" in file.read()
    assert os.listdir("data") == []
