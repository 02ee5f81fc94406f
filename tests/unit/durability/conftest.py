from contextlib import closing

import pytest

from tests.unit.durability.disk import Disk


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """The model of the current directory. A rename of something unsynced fails the test."""
    (root := tmp_path / "disk").mkdir()
    monkeypatch.chdir(root)
    with closing(Disk(root, monkeypatch)) as disk:
        yield disk
    assert disk.renamed_early == []
