"""A failed write is blamed on the disk only if that is full."""

import errno
import os

import lmdb

from pykvd.store.datadir.disk_errors import explained


def test_a_file_system_without_fallocate_is_not_the_cause(tmp_path, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(os, "posix_fallocate", unsupported, raising=False)
    error = lmdb.Error("Input/output error")
    assert explained(error, tmp_path) is error
