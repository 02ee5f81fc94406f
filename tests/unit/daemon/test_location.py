"""What the argument `path` means."""

from pathlib import Path

import pytest

from pykvd.daemon.location import directory_named

ADDRESSES = ["http://h:1", Path("https://h"), "unix:///s", "10.0.0.1:7,b:7", "[::1]:7", "etcd:2379"]


@pytest.mark.parametrize("path", [*ADDRESSES, "~/x"])
def test_it_is_no_literal_name_unless_such_a_store_exists(path, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if path in ADDRESSES:
        with pytest.raises(ValueError, match=r"use pykvd\.Client"):
            directory_named(path)
    else:
        assert directory_named(path) == str(Path.home() / "x")
    Path(path, "member").mkdir(parents=True)
    assert directory_named(path) == str(path)


@pytest.mark.parametrize("name", ["tenant:42", "./etcd:2379", "10.0.0.1:7/app", "a~", "http"])
def test_other_names_stay(name):
    assert directory_named(name) == name
