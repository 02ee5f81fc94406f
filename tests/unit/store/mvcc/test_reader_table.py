"""Reads write nothing to the store's disk."""

import os
from contextlib import closing

import pytest

from pykvd.store.mvcc.backend import reader_table
from pykvd.store.mvcc.backend.environment import Environment


@pytest.mark.parametrize(("below", "files"), [("", []), ("missing", ["lock.mdb"])])
def test_the_lmdb_reader_table_is_on_disk_only_without_shared_memory(
    tmp_path, monkeypatch, below, files
):
    monkeypatch.setattr(reader_table, "MEMORY", tmp_path / below)
    with closing(Environment.open_latest(tmp_path / "store")) as environment:
        assert environment.newest() == 0
        assert sorted(os.listdir(environment.path)) == ["data.mdb", *files]
        assert os.listdir(tmp_path) == ["store"]
