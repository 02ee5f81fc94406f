"""Fills a new store from a snapshot file of pykvd or etcd."""

from pathlib import Path
from typing import BinaryIO

from pykvd.common.files.oserrors import reason
from pykvd.common.system import start_writeback
from pykvd.offline.background_digest import PIECE_BYTES
from pykvd.offline.reporting import Progress
from pykvd.offline.snapshot_file import (
    DIGEST_BYTES,
    RestoreError,
    check_store,
    comparing_digest,
    digest_of,
    mismatch,
    parts_of,
)
from pykvd.store.etcdfiles.bolt.reader import is_etcd

#: Bytes that are copied at once: few enough to stay in the CPU's cache between the read and the
#: write.
_COPIED_BYTES = PIECE_BYTES // 8


def fill_from_snapshot(
    snapshot: Path, directory: Path, progress: Progress, *, skip_hash_check: bool
) -> None:
    """Make the store in `directory` from a snapshot; checks the digest and the new data file.

    Raises RestoreError, OSError.
    """
    try:
        source = snapshot.open("rb")
    except OSError as error:
        raise RestoreError(f"open {snapshot}: {reason(error)}") from None
    with source:
        size, digest = parts_of(source)
        if size + len(digest) < DIGEST_BYTES:
            raise RestoreError(f"seek {snapshot}: invalid argument")
        if not digest and not skip_hash_check:
            raise RestoreError("snapshot missing hash but --skip-hash-check=false")
        expected = b"" if skip_hash_check else digest
        if not is_etcd(snapshot):
            _copy(source, size, expected, directory / "data.mdb", progress)
        elif expected and (found := digest_of(source, size)) != expected:
            raise RestoreError(mismatch(expected, found))
        else:
            _convert(snapshot, size, directory, progress)


def _copy(source: BinaryIO, size: int, digest: bytes, file: Path, progress: Progress) -> None:
    """Copy a snapshot's data to `file`, and check its SHA-256 and its pages.

    The copy and the check of the pages each count as half of the progress. The copy is hashed and
    written back to the disk while it grows.
    """
    source.seek(0)
    with file.open("x+b") as copy, comparing_digest(copy, digest) as grown:
        for offset in range(0, size, PIECE_BYTES):
            for at in range(offset, min(offset + PIECE_BYTES, size), _COPIED_BYTES):
                copy.write(source.read(min(_COPIED_BYTES, size - at)))
            copy.flush()
            grown(copy.tell())
            start_writeback(copy.fileno(), offset)
            progress(offset // 2, size)

        def checked(done: int, total: int) -> None:
            progress((size + size * done // (max(done, total) + 1)) // 2, size)

        check_store(file, checked)
    progress(size, size)


def _convert(snapshot: Path, size: int, directory: Path, progress: Progress) -> None:
    from pykvd.offline.store_import import fill_from_database  # noqa: PLC0415 - slow to import

    fill_from_database(snapshot, size, directory, progress)
    check_store(directory)
