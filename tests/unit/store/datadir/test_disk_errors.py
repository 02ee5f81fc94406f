"""A failed write is blamed on the disk only if that is full."""

import errno
import os

import lmdb
import pytest

from pykvd.store.datadir.disk_errors import explained, system_errors


def test_unsupported_fallocate_is_not_reported_as_the_cause_of_an_lmdb_error(tmp_path, monkeypatch):
    def unsupported(*_):
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(os, "posix_fallocate", unsupported, raising=False)
    error = lmdb.Error("Input/output error")
    assert explained(error, tmp_path) is error


def test_an_lmdb_system_error_becomes_an_os_error_with_its_errno(tmp_path):
    with pytest.raises(FileNotFoundError), system_errors(tmp_path):
        lmdb.open(str(tmp_path / "a: b"), create=False)


@pytest.mark.parametrize("number", [errno.EACCES, errno.ENOSPC, errno.EMFILE, None])
def test_the_errno_is_recovered_from_the_error_text_of_lmdb_2(tmp_path, number):
    text = os.strerror(number) if number else "MDB_READERS_FULL: maxreaders limit reached"
    with pytest.raises(OSError, match=text) as raised, system_errors(tmp_path):
        raise lmdb.Error(f"mdb_txn_begin: {text}")
    assert raised.value.errno == number
