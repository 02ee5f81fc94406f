"""Paths that stay with their files."""

import errno
import os
import posix
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from pykvd.common.files import durable, held
from pykvd.common.files.oserrors import opening
from pykvd.common.logs import get_logger, open_log
from tests.harness.files import contents, swap_for_copy


@pytest.fixture
def holder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    os.makedirs("data/sub")
    Path("data/file").touch()
    with closing(held.Holder()) as holder:
        yield holder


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
def test_changes_follow_a_moved_directory(holder, change):
    top = holder.hold("data")
    moved = Path("data").rename("moved")
    before = contents(moved)
    change(top)
    assert contents(moved) != before
    assert os.listdir() == ["moved"]


@pytest.mark.parametrize("change", CHANGES)
def test_without_proc_they_are_refused(holder, change, monkeypatch):
    monkeypatch.setattr(held, "DESCRIPTORS", "/nowhere")
    top = holder.hold("data")
    swap_for_copy(Path("data"))
    with pytest.raises(held.LostError, match="data was replaced"):
        change(top)


def test_a_new_directory_is_held_from_its_first_use_and_never_made_again(holder):
    top = holder.hold("new")
    assert holder.loss() is None
    durable.make_directory(top / "sub")
    shutil.rmtree("new")
    with pytest.raises(FileNotFoundError):
        durable.make_directory(top / "sub")
    os.mkdir("new")
    assert "new was replaced" in str(holder.loss())


def test_errors_show_the_name(holder):
    with pytest.raises(FileNotFoundError, match=r": 'data/none'$") as caught:
        (holder.hold("data") / "none").read_bytes()
    assert opening(caught.value) == "open data/none: no such file or directory"


def test_a_failing_check_is_no_loss(holder, monkeypatch):
    def refuse(_):
        raise OSError(errno.EACCES, "")

    holder.hold("data")
    with monkeypatch.context() as patch:
        patch.setattr(posix, "stat", refuse)
        assert holder.loss() is None


def test_closing_frees_the_descriptors_and_ends_the_paths(holder):
    file = holder.hold("data") / "file"
    alias = os.fspath(file)
    holder.close()
    assert not os.path.exists(alias)
    with pytest.raises(held.LostError):
        file.unlink()


def test_a_log_outlives_its_directory(holder):
    with open_log(outputs=[holder.hold("data") / "log"]), open("data/log") as file:
        shutil.rmtree("data")
        os.mkdir("data")
        get_logger().warn("last words")
        assert "last words" in file.read()
    assert os.listdir("data") == []
