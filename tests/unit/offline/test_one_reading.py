"""Status and restore read a snapshot once, and hash it on a thread meanwhile."""

import errno
import os
import subprocess
import sys
import threading
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

from pykvd.offline.background_digest import PIECE_BYTES
from pykvd.offline.restore import RestoreError, Target, make_member, restore, snapshot_status
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.hash import hash_all
from pykvd.store.mvcc.record import LEASED, TOMBSTONE, encode_key_value, encode_tombstones
from pykvd.store.mvcc.tables import SMALL_TABLES
from tests.unit.offline.conftest import RECORDS, Old, make_snapshot

pytestmark = pytest.mark.slow


def history(count: int) -> tuple[list[tuple[int, bytes]], set[bytes]]:
    """Records of all kinds and sizes, with deletions in the second half, and the live keys."""
    rng, records, live = Random(count), [], set()
    for revision in range(2, count + 2):
        key = b"%d/" % rng.randrange(300) * rng.choice([1, 1, 60])
        if revision > count / 2 and key in live and rng.random() < 0.5:
            live.remove(key)
            records.append((revision << 32 | TOMBSTONE, encode_tombstones([key])[0]))
        else:
            live.add(key)
            value = rng.randbytes(rng.choice([0, 200] * 40 + [100_000]))
            records.append(
                (revision << 32 | LEASED, encode_key_value(key, 2, revision, 2, value, 7))
            )
    return records, live


@pytest.mark.parametrize(("count", "old_records"), [(0, 0), (3000, 0), (3000, 1234), (3000, 3000)])
@pytest.mark.parametrize("tables", [SMALL_TABLES, ()])
def test_snapshot_status_matches_the_hash_keys_and_revision_of_the_store(
    tmp_path: Path, count: int, old_records: int, tables
) -> None:
    records, live = history(count)
    rows = {(table, key): b"row" for table in tables for key in (b"a", b"b")}
    with closing(Environment(tmp_path, sync=False)) as store:
        store.write(records[:old_records], [], rows | {("meta", b"applied"): bytes(16)})
        store.write(records[old_records:], [], {("meta", b"format"): b"3"})
        expected = hash_all(store)
    status = snapshot_status(tmp_path / "data.mdb")
    assert (status.hash, status.total_keys, status.revision) == (expected, len(live), count + 1)


def test_progress_of_status_and_restore_rises_steadily_to_completion(tmp_path: Path) -> None:
    old, of_status, of_restore = make_snapshot(tmp_path, history(3000)[0]), [], []
    assert len(old.data) > PIECE_BYTES
    snapshot_status(old.file, lambda done, total: of_status.append(done / total))
    target = Target(data_dir=tmp_path / "new")
    restore(old.file, target, progress=lambda done, total: of_restore.append(done / total))
    for shares in (of_status, of_restore):
        assert shares == sorted(shares)
        assert shares.index(1) == len(shares) - 1 > 3


@pytest.fixture(params=["status", "restore"])
def read(request, tmp_path: Path):
    def read(content: bytes) -> None:
        (tmp_path / "given.db").write_bytes(content)
        if request.param == "status":
            snapshot_status(tmp_path / "given.db")
        else:
            restore(tmp_path / "given.db", Target(data_dir=tmp_path / "new"))

    return read


def unreadable(old: Old) -> bytes:
    """The data with a record in which no key can be found."""
    return old.data.replace(RECORDS[0][1], b"\xff" * len(RECORDS[0][1]))


def test_a_snapshot_with_both_a_wrong_digest_and_damaged_records_reports_the_digest(
    old: Old, read
) -> None:
    with pytest.raises(RestoreError, match="expected sha256"):
        read(unreadable(old) + sha256(old.data).digest())
    with pytest.raises(RestoreError, match="records differ from their checksum"):
        read(unreadable(old) + sha256(unreadable(old)).digest())
    assert "pykvd-digest" not in {each.name for each in threading.enumerate()}


def test_snapshot_status_refuses_a_snapshot_containing_a_record_without_a_key(
    tmp_path: Path,
) -> None:
    with pytest.raises(RestoreError, match="a record has no key"):
        snapshot_status(make_snapshot(tmp_path, [(2 << 32, b"\xff")]).file)


def test_creating_a_data_directory_from_a_store_file_fails_on_a_bad_record_checksum(
    old: Old, tmp_path: Path
) -> None:
    def fill(store: Path) -> int:
        (store / "data.mdb").write_bytes(unreadable(old))
        return 0

    with pytest.raises(RestoreError, match="records differ from their checksum"):
        make_member(Target(data_dir=tmp_path / "new"), fill, source="elsewhere")


def test_a_snapshots_sha256_is_still_verified_if_the_hashing_thread_cannot_be_started(
    old: Old, read, monkeypatch
) -> None:
    start = threading.Thread.start

    def refuse(thread) -> None:
        if thread.name == "pykvd-digest":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(RestoreError, match="expected sha256"):
        read(old.data + bytes(32))
    read(old.file.read_bytes())


def test_an_io_error_in_the_snapshot_hashing_thread_is_raised_to_the_caller(
    old: Old, read, monkeypatch
) -> None:
    pread = os.pread

    def fail(*arguments) -> bytes:
        if threading.current_thread().name == "pykvd-digest":
            raise OSError(errno.EIO, "bad sector")
        return pread(*arguments)

    monkeypatch.setattr(os, "pread", fail)
    with pytest.raises(OSError, match="bad sector"):
        read(old.file.read_bytes())


def test_snapshot_status_does_not_import_asyncio(old: Old) -> None:
    command = [sys.executable, "-Ximporttime", "-m", "pykvctl", "snapshot", "status", old.file]
    imports = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert "lmdb" in imports
    assert "asyncio" not in imports


@pytest.mark.parametrize("length", [1, 31, 33])
def test_a_snapshot_with_a_truncated_or_overlong_digest_is_refused(
    old: Old, read, length: int
) -> None:
    with pytest.raises(RestoreError, match=r"does not end with its checksum|missing hash"):
        read(old.data + (sha256(old.data).digest() + b"\n")[:length])
