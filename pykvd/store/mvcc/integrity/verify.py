"""Checks a whole data file before LMDB opens it: its pages, its tables and its records.

A start, every copy, a received snapshot and the offline tools all go through here.
"""

import os
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from pathlib import Path

from pykvd.common import formats
from pykvd.common.formats import NewerFormatError
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import PAGE_BYTES_MAX, Records, Tree, current_meta
from pykvd.store.mvcc.integrity.pages import FilePages
from pykvd.store.mvcc.integrity.record_checksum import CHECKSUM_BYTES, all_intact, is_intact
from pykvd.store.mvcc.integrity.running_crc import Digest, Recount
from pykvd.store.mvcc.integrity.store_checksum import (
    NO_DIGEST,
    RECORDS_DIFFER,
    StoreChecksum,
    stored_checksum,
)
from pykvd.store.mvcc.integrity.table_checksum import CHECKSUMS_KEY, Checksums, TableCheck
from pykvd.store.mvcc.record import ID_BYTES, record_name
from pykvd.store.mvcc.tables import (
    COMPACT_KEY,
    DIGEST_KEY,
    FORMAT_KEY,
    META_TABLE,
    RECORD_TABLE,
    SMALL_TABLES,
    TABLES,
)

#: An id above every record id. It is the `checked_from` of a file whose records have no checksums
#: of their own.
NEVER = (1 << 8 * ID_BYTES) - 1
#: The number of records whose checksums are verified in one batch.
CHECKED_TOGETHER = 1000
#: The file is read this many bytes at a time when searching for a corrupt record's offset.
SEARCH_BYTES = 4 << 20
_RECORD = slice(ID_BYTES, -CHECKSUM_BYTES)
#: The most digits of a number in the table `meta`.
_DIGITS_MAX = 20

#: A callback that receives the name and the entries of a small table.
OnTable = Callable[[str, Collection[tuple[bytes, bytes]]], None]


class _RecordDiffersError(StoreDamagedError):
    """A record differs from its checksum; `stored` has its bytes, to locate it in the file."""

    stored = b""


def check_file(
    file: Path,
    size: int | None = None,
    *,
    free_list: bool = True,
    progress: Callable[[int, int], object] | None = None,
) -> None:
    """Check a data file that no process writes to.

    Only the first `size` bytes are the data, if something else follows them. A file that LMDB will
    only read needs no `free_list`. For `progress` see `read_records`.

    Raises StoreDamagedError, NewerFormatError, OSError.
    """
    for _ in read_records(
        file, CHECKED_TOGETHER, size, free_list=free_list, opened=False, progress=progress
    ):
        pass


def read_records(
    file: Path,
    together: int,
    size: int | None = None,
    *,
    free_list: bool = True,
    wait: Callable[[int], int] | None = None,
    opened: bool = True,
    progress: Callable[[int, int], object] | None = None,
    on_table: OnTable | None = None,
) -> Iterator[Records]:
    """Check a data file, and yield the ids and bytes of its records, about `together` at a time.

    Records of formats 1 and 2 have one checksum for all: they count only if the end is reached.
    With `wait` (see `FilePages`) the file may still be growing to its `size`; for `opened` see
    `checked`, and for the other arguments `check_file`. `progress` gets the number of records read,
    and of all. `on_table` gets each small table before the first record.
    """
    if wait and size:
        wait(min(size, 2 * PAGE_BYTES_MAX))
    with file.open("rb") as source:
        descriptor = source.fileno()
        size = os.fstat(descriptor).st_size if size is None else size
        pages = FilePages(file, descriptor, size, current_meta(file, descriptor))
        pages.wait = wait
        trees = pages.tables()
        meta = check_tables(file, pages, trees, on_table)
        tree = trees[RECORD_TABLE]
        try:
            batches = pages.records(tree, together)
            done = 0
            for batch in checked(file, batches, meta, tree.entries, opened=opened):
                yield batch
                if progress:
                    done += len(batch[0])
                    progress(done, tree.entries)
        except _RecordDiffersError as error:
            # Search for the corrupt record's offset only in a complete file, not in one that is
            # still being received.
            offset = -1 if wait else offset_of(file, error.stored)
            raise StoreDamagedError(file, offset, error.reason) from None
        if free_list:
            pages.read_free_list()
            pages.check_all_seen()


def check_format(file: Path, tables: Collection[str], number: bytes | None) -> None:
    """Refuse a file with these tables and this format number if a newer version wrote it."""
    version = _number(file, "format number", number or b"1")
    if version > formats.STORE:
        raise NewerFormatError(file, version, formats.STORE)
    unknown = [name for name in tables if name not in TABLES]
    if unknown and not set(TABLES).issubset(tables):
        # The file has an unknown table and lacks a known one. A newer release would add tables but
        # keep the old ones, so report a corrupted table name, not a newer format.
        raise StoreDamagedError(file, -1, f"its tables are called {sorted(tables)!a}")
    if unknown:
        raise NewerFormatError(file, formats.STORE + 1, formats.STORE, f"table {unknown[0]}")


def record_differs(record_id: int) -> str:
    """The text for a record that does not match its checksum."""
    return f"{record_name(record_id)} differs from its checksum"


def offset_of(file: Path, stored: bytes) -> int:
    """Return the offset of the bytes `stored` in a file; -1 unless they occur exactly once.

    An old page may have them too.
    """
    if not stored:
        return -1
    try:
        found = list(islice(_occurrences(file, stored), 2))
    except OSError:
        # The offset stays unknown, but the caller still reports the corruption.
        return -1
    return found[0] if len(found) == 1 else -1


def _occurrences(file: Path, wanted: bytes) -> Iterator[int]:
    # Search with plain reads: before Python 3.11.5 `mmap.find` reads past the end of the map
    # (gh-105235).
    with file.open("rb") as source:
        for start in range(0, file.stat().st_size, SEARCH_BYTES):
            piece = os.pread(source.fileno(), SEARCH_BYTES + len(wanted) - 1, start)
            at = -1
            while (at := piece.find(wanted, at + 1)) >= 0:
                yield start + at


def _number(file: Path, what: str, text: bytes) -> int:
    if not text.isdigit() or len(text) > _DIGITS_MAX:
        raise StoreDamagedError(file, -1, f"its {what} is {text[:_DIGITS_MAX]!r}")
    return int(text)


def check_tables(
    file: Path, pages: FilePages, trees: dict[str, Tree], on_table: OnTable | None = None
) -> dict[bytes, bytes]:
    """Check the format and the small tables; returns the table `meta`."""
    meta = dict(pages.entries(trees[META_TABLE])) if META_TABLE in trees else {}
    check_format(file, trees, meta.get(FORMAT_KEY))
    if RECORD_TABLE not in trees:
        raise StoreDamagedError(file, -1, "it has no table of records")
    check = TableCheck(meta)
    for table in SMALL_TABLES:
        # A file of an older release lacks some of the small tables.
        if table in trees:
            entries = meta.items() if table == META_TABLE else pages.entries(trees[table])
            check.add(table, entries)
            if on_table:
                on_table(table, entries)
    if difference := check.difference():
        raise StoreDamagedError(file, -1, difference)
    return meta


def checked(
    file: Path,
    batches: Iterator[Records],
    meta: dict[bytes, bytes],
    count: int,
    *,
    opened: bool = True,
) -> Iterator[Records]:
    """Yield a file's record batches, verifying its checksums and the record count `count`.

    Unless they are to be `opened`, a batch may have only its ids.
    """
    checksums = Checksums.decode(meta.get(CHECKSUMS_KEY, b""))
    checked_from = checksums.checked_from if checksums else NEVER
    written = stored_checksum(meta, count)
    found = StoreChecksum()
    # Releases 0.1.0 and 0.2.0 write no checksum of the records. Recompute their running digest
    # instead, which works until a compaction removes records.
    recount = _recount(file, meta) if written is None else None
    for ids, stored in batches:
        old = bisect_left(ids, checked_from)
        records = [each[ID_BYTES:] for each in stored[:old]]
        found = found.changed(ids, records)
        _check_intact(file, ids[old:], stored[old:])
        if opened or recount:
            records += [each[_RECORD] for each in stored[old:]]
        if recount:
            recount.add(ids, records)
        yield ids, records
    if found != written and (written or checksums):
        raise StoreDamagedError(file, -1, RECORDS_DIFFER)
    if recount and recount.difference:
        raise StoreDamagedError(file, -1, recount.difference)


def _check_intact(file: Path, ids: list[int], stored: list[bytes]) -> None:
    """Raise unless each record, given as key, bytes and checksum joined, matches its checksum."""
    if not all_intact(stored):
        first = [is_intact(b"", each) for each in stored].index(False)
        error = _RecordDiffersError(file, -1, record_differs(ids[first]))
        error.stored = stored[first][ID_BYTES:]
        raise error


def _recount(file: Path, meta: dict[bytes, bytes]) -> Recount:
    digest = meta.get(DIGEST_KEY) or NO_DIGEST
    if len(digest) != len(NO_DIGEST):
        raise StoreDamagedError(file, -1, f"its digest has {len(digest)} bytes")
    compacted = _number(file, "compacted revision", meta.get(COMPACT_KEY, b"0"))
    return Recount(Digest.decode(digest), compacted)
