"""A durable write relies on RWF_DSYNC only where that flag is known to work."""

import errno
import os
from pathlib import Path

import pytest

from pykvd.store.wal import filesystem

FLAG = 2


@pytest.mark.parametrize(
    ("mounts", "flag", "durable", "expected"),
    [
        ([("/", "ext4")], FLAG, True, ["write with the flag"]),
        ([("/", "ext4")], FLAG, False, ["write"]),
        ([("/", "ext4")], 0, True, ["write", "sync"]),
        ([("/", "9p")], FLAG, True, ["write", "sync"]),
        ([("/", "9p"), ("/elsewhere", "ext4")], FLAG, True, ["write", "sync"]),
        ([(".", "9p"), ("/", "ext4")], FLAG, True, ["write", "sync"]),
        ([(".", "ext4"), (".", "9p")], FLAG, True, ["write", "sync"]),
    ],
    ids=["usual", "not durable", "no flag", "ignored", "beside", "inner first", "mounted over"],
)
def test_a_durable_write_uses_rwf_dsync_only_where_it_is_known_to_work(
    tmp_path, mounts, flag, durable, expected
):
    table = "".join(f"1 1 0:1 / {tmp_path / at} rw - {kind} none rw\n" for at, kind in mounts)
    calls = []

    def pwritev(_fd, _buffers, _offset, flags=0):
        calls.append("write with the flag" if flags else "write")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "read_bytes", lambda _: table.encode())
        patch.setattr(os, "pwritev", pwritev)
        patch.setattr(filesystem, "sync_data", lambda _: calls.append("sync"))
        patch.setattr(filesystem, "_RWF_DSYNC", flag)
        files = filesystem.OsFileSystem()
        fd = files.open(tmp_path / "segment", create=True)
        files.pwritev(fd, [b"record"], 0, durable=durable)
        files.close(fd)
    assert calls == expected


def test_a_failed_durable_write_is_not_retried_without_rwf_dsync(tmp_path):
    """After a failed sync Linux drops the dirty pages, so a later sync would report success."""

    def pwritev(_fd, _buffers, _offset, flags=0):
        if flags:
            raise OSError(errno.EIO, "the disk has failed")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "read_bytes", lambda _: b"1 1 0:1 / / rw - ext4 none rw\n")
        patch.setattr(os, "pwritev", pwritev)
        patch.setattr(filesystem, "_RWF_DSYNC", FLAG)
        files = filesystem.OsFileSystem()
        fd = files.open(tmp_path / "segment", create=True)
        with pytest.raises(OSError, match="the disk has failed"):
            files.pwritev(fd, [b"record"], 0, durable=True)
        files.close(fd)
