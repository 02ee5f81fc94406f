"""What the argument `path` means, and whose directory it may name."""

import os
import stat
from pathlib import Path

import pytest

from pykvd import OpenError
from pykvd.daemon.location import check_owner, directory_named

ADDRESSES = ["http://h:1", Path("https://h"), "unix:///s", "10.0.0.1:7,b:7", "[::1]:7", "etcd:2379"]


@pytest.mark.parametrize("path", [*ADDRESSES, "~/x"])
def test_open_refuses_urls_and_expands_a_tilde_unless_a_store_exists_at_the_literal_path(
    path, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    if path in ADDRESSES:
        with pytest.raises(ValueError, match=r"use pykvd\.Client"):
            directory_named(path)
    else:
        assert directory_named(path) == str(Path.home() / "x")
    Path(path, "member").mkdir(parents=True)
    assert directory_named(path) == str(path)


@pytest.mark.parametrize("name", ["tenant:42", "./etcd:2379", "10.0.0.1:7/app", "a~", "http"])
def test_directory_names_that_only_resemble_addresses_or_home_paths_are_used_unchanged(name):
    assert directory_named(name) == name


def test_another_users_group_writable_store_is_refused_inside_a_world_writable_directory(
    tmp_path, monkeypatch
):
    folder = tmp_path / "store"
    folder.mkdir()
    folder.chmod(0o770)
    made = folder.stat()
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: made.st_uid + 1)
        patch.setattr(os, "getegid", lambda: made.st_gid)
        check_owner(str(folder))
        tmp_path.chmod(0o777 | stat.S_ISVTX)
        with pytest.raises(OpenError, match=f"it belongs to user {made.st_uid}"):
            check_owner(str(folder))
