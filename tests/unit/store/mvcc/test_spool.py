"""A failure of the member's disk is an error of the upload, and loses no chunk."""

import errno
import os
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pykvd.store.mvcc.backend import spool
from pykvd.store.mvcc.backend.spool import Chunk, Spool, SpoolError


@pytest.fixture
def disk(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "RESERVE_BYTES", 0)
    return Spool(tmp_path, SimpleNamespace(size=0), quota=0)


def test_upload_data_stays_in_memory_if_writing_it_to_a_temporary_file_fails(disk, monkeypatch):
    chunk = Chunk(b"data")
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        with pytest.raises(SpoolError, match="write a temporary file"):
            disk.take(chunk)
    assert (chunk.in_memory, chunk.read()) == (True, b"data")


def test_a_failed_read_of_upload_data_from_its_temporary_file_raises_and_can_be_retried(
    disk, monkeypatch
):
    disk.take(chunk := Chunk(b"data"))
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", Mock(side_effect=OSError(errno.EIO, "")))
        with pytest.raises(SpoolError, match="read a temporary file"):
            chunk.read()
    assert chunk.read() == b"data"
