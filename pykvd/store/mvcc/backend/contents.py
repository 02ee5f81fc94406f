"""The records and tables of an open file: written with checksums, and checked when they are read.

Every access to the file's content goes through here, in a transaction of the caller. A file gets
the checksums of format 3 in the commit that gives it that number. Its older records keep what they
have, one checksum for all of them, until a defragmentation writes them anew.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import chain, compress, islice, repeat
from operator import lt
from typing import TYPE_CHECKING, NamedTuple

import lmdb

from pykvd.common.levels import Level
from pykvd.store.mvcc.errors import CorruptStoreError, StoreDamagedError
from pykvd.store.mvcc.integrity.record_checksum import (
    CHECKSUM_BYTES,
    are_intact,
    is_intact,
    with_checksums,
    without_checksums,
)
from pykvd.store.mvcc.integrity.store_checksum import (
    NO_DIGEST,
    RECORDS_DIFFER,
    STEP_BYTES,
    STEP_RECORDS,
    STORE_CHECKSUM_KEY,
    StoreChecksum,
    stored_checksum,
)
from pykvd.store.mvcc.integrity.table_checksum import (
    CHECKSUMS_KEY,
    JOINT_CHECKSUM_KEY,
    JOINT_TABLES,
    Checksums,
    TableCheck,
    joint_checksum,
    stored_joint_checksum,
    table_differs,
    table_sum,
)
from pykvd.store.mvcc.integrity.verify import NEVER, record_differs
from pykvd.store.mvcc.record import ID_BYTES, record_name
from pykvd.store.mvcc.record_run import RecordRun, run_of
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    DIGEST_KEY,
    FORMAT_KEY,
    META_TABLE,
    RECORD_TABLE,
    SMALL_TABLES,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from pathlib import Path

    Transaction = lmdb.Transaction[bytes]
    #: Changes to the small tables: the new value, or None for a removal, by (table, key).
    Changes = Mapping[tuple[str, bytes], bytes | None]

#: Records are written to LMDB this many at a time, because putmulti keeps the interpreter lock:
#: about a quarter of a millisecond for each call.
PUT_SLICE = 200
#: The errors that LMDB raises for corrupt pages.
BAD_PAGES = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.IncompatibleError)
#: The LMDB errors that mean that the file's content is wrong. LMDB's other errors come from the
#: operating system or from its own limits.
WRONG_CONTENT = (*BAD_PAGES, lmdb.InvalidError, lmdb.VersionMismatchError, lmdb.NotFoundError)
#: The `meta` entries that hold this file's own checksums. Only `Contents` writes them; a caller's
#: changes to them are ignored.
_OWN_KEYS = frozenset(
    (META_TABLE, key) for key in (STORE_CHECKSUM_KEY, JOINT_CHECKSUM_KEY, CHECKSUMS_KEY)
)


class Records(NamedTuple):
    """A batch of records, as parallel lists of ids and values.

    A pair for each record would be more work for the garbage collector.
    """

    ids: list[int]
    values: list[bytes]


class Size(NamedTuple):
    """The total bytes of some records, and an upper bound for the size of the largest."""

    total: int = 0
    largest: int = 0

    def plus(self, other: Size) -> Size:
        """Return the combined size of two groups of records."""
        return Size(self.total + other.total, max(self.largest, other.largest))


class Contents:
    """Reads and writes the records and tables of an open LMDB file, with their checksums.

    On finding damage, a method calls `on_damage` and then raises CorruptStoreError.
    """

    def __init__(self, file: Path, tables: Mapping[str, lmdb._Database], txn: Transaction) -> None:
        #: The data file's path, for error messages; `Environment` updates it when the file is
        #: renamed.
        self.file = file
        self.tables = tables
        #: Called with the reason when the file is found to be corrupt, on any thread. `Backend`
        #: assigns this callback.
        self.on_damage: Callable[[str], None] = lambda _: None
        self._kv = tables[RECORD_TABLE]
        self._is_damaged = False
        checksums = self._checksums(txn) if META_TABLE in tables else None
        #: The first record id from which each record is stored with its own checksum.
        self.checked_from = checksums.checked_from if checksums else NEVER

    def damaged(self, reason: object) -> CorruptStoreError:
        """Note that the file is corrupt; returns the error to raise."""
        self._is_damaged = True
        self.on_damage(str(reason))
        return CorruptStoreError(StoreDamagedError(self.file, -1, str(reason)))

    # The methods below read records and tables.

    def get(self, txn: Transaction, record_id: int) -> bytes:
        """Return the record with this id; its absence counts as damage."""
        key = record_id.to_bytes(ID_BYTES)
        try:
            stored = txn.get(key, db=self._kv)
        except BAD_PAGES as error:
            raise self.damaged(error) from None
        if stored is None:
            raise self.damaged(f"{record_name(record_id)} is missing")
        return self._opened(record_id, key, stored)

    def get_some(self, txn: Transaction, record_ids: list[int], size: int) -> list[bytes]:
        """Read the first few of the given records: at least one, and more up to `size` bytes."""
        keys = list(map(int.to_bytes, record_ids, repeat(ID_BYTES)))
        found: list[bytes] = []
        left = size
        try:
            with txn.cursor(self._kv) as cursor:
                for stored in map(cursor.get, keys):
                    if stored is None:
                        raise self.damaged(f"{record_name(record_ids[len(found)])} is missing")
                    if (left := left - len(stored)) < 0 and found:
                        del keys[len(found) :]
                        break
                    found.append(stored)
        except BAD_PAGES as error:
            raise self.damaged(error) from None
        first = self.checked_from
        if first == NEVER and not self._is_damaged:
            return found
        if (not first or min(record_ids) >= first) and are_intact(keys, found, size - left):
            return without_checksums(found)
        return list(map(self._opened, record_ids, keys, found))

    def size_of(self, txn: lmdb.Transaction[memoryview], record_ids: list[int]) -> Size:
        """Return the size of the given records, without copying or checking them."""
        keys = map(int.to_bytes, record_ids, repeat(ID_BYTES))
        try:
            with txn.cursor(self._kv) as cursor:
                lengths = list(map(len, filter(None, map(cursor.get, keys))))
        except BAD_PAGES as error:
            raise self.damaged(error) from None
        first = self.checked_from
        checked = sum(map(first.__le__, record_ids)) if first else len(record_ids)
        return Size(sum(lengths) - CHECKSUM_BYTES * checked, max(lengths, default=0))

    def scan(self, txn: Transaction, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Records with `first <= id <= last`, ascending."""
        try:
            with txn.cursor(self._kv) as cursor:
                self._seek(cursor, first)
                yield from self._each(cursor, first, last)
        except BAD_PAGES as error:
            raise self.damaged(error) from None

    def runs(
        self, txn: Transaction, first: int, last: int, limit: int, size: int
    ) -> Iterator[RecordRun]:
        """Yield the records with ids from `first` to `last`, in batches of up to `limit`.

        Only a run's last record may take it above `size` bytes.
        """
        try:
            with txn.cursor(self._kv) as cursor:
                self._seek(cursor, first)
                pairs = iter(cursor)
                ahead = next(pairs, None)
                while ahead:
                    count = 1 if int.from_bytes(ahead[0]) < first else limit
                    keys, stored, taken = _take(chain([ahead], islice(pairs, count - 1)), size)
                    run, reached = self._checked_run(keys, stored, taken, first, last)
                    ahead = next(pairs, None) if reached <= last else None
                    # Check already now that the next record's id is higher. The caller may stop
                    # here and search anew by id, which would silently skip a record whose id is
                    # corrupt.
                    if ahead and (following := int.from_bytes(ahead[0])) <= reached:
                        raise self.damaged(f"{record_name(following)} is out of order")
                    if run.keys:
                        yield run
        except BAD_PAGES as error:
            raise self.damaged(error) from None

    def _checked_run(
        self, keys: list[bytes], stored: list[bytes], size: int, first: int, last: int
    ) -> tuple[RecordRun, int]:
        """Check a batch of records; return those from `first` to `last`, and its highest id."""
        if (
            int.from_bytes(keys[0]) >= max(first, self.checked_from)
            and all(map(lt, keys, keys[1:]))
            and are_intact(keys, stored, size)
        ):
            highest = keys[-1]
            end = bisect_right(keys, last, key=int.from_bytes)
            del keys[end:], stored[end:]
            return RecordRun(keys, stored, checksums=True), int.from_bytes(highest)
        records = list(self._each(zip(keys, stored, strict=True), first, last))
        return run_of(records), max(map(int.from_bytes, keys))

    def _seek(self, cursor: lmdb.Cursor[bytes], first: int) -> None:
        """Move the cursor to the record before `first`, so that this record is checked too.

        A corrupt id could otherwise lead the search past the first wanted record.
        """
        found = cursor.set_range(first.to_bytes(ID_BYTES))
        if not (cursor.prev() if found else cursor.last()):
            cursor.first()
        elif int.from_bytes(cursor.key()) >= first:
            raise self.damaged(f"the records before {record_name(first)} are out of order")

    def _each(
        self, pairs: Iterable[tuple[bytes, bytes]], first: int, last: int
    ) -> Iterator[tuple[int, bytes]]:
        """Check records one by one; yields those from `first` to `last`."""
        previous = -1
        for key, stored in pairs:
            record_id = int.from_bytes(key)
            if record_id <= previous:
                raise self.damaged(f"{record_name(record_id)} is out of order")
            previous = record_id
            record = self._opened(record_id, key, stored)
            if record_id > last:
                return
            if record_id >= first:
                yield record_id, record

    def _opened(self, record_id: int, key: bytes, stored: bytes) -> bytes:
        if record_id < self.checked_from:
            if self._is_damaged:
                # Refuse a record without a checksum of its own once the file is known to be
                # damaged: it may be the damaged record.
                raise self.damaged(RECORDS_DIFFER)
            return stored
        if not is_intact(key, stored):
            raise self.damaged(record_differs(record_id))
        return stored[:-CHECKSUM_BYTES]

    def newest(self, txn: Transaction) -> int:
        """The highest record id; 0 if there is no record."""
        with txn.cursor(self._kv) as cursor:
            return int.from_bytes(cursor.key()) if cursor.last() else 0

    def lacks_checksums(self, txn: Transaction) -> bool:
        """Whether the file's format has per-record checksums, but its oldest records lack them."""
        with txn.cursor(self._kv) as cursor:
            return cursor.first() and int.from_bytes(cursor.key()) < self.checked_from < NEVER

    def table(self, txn: Transaction, name: str) -> list[tuple[bytes, bytes]]:
        """All entries of one of the small tables, in key order."""
        if name not in self.tables:
            return []
        entries = [entry for part in self._parts(txn, name) for entry in part]
        checksums = self._checksums(txn)
        if checksums and table_sum(name, entries) != checksums.sums[name]:
            raise self.damaged(table_differs(name))
        return entries

    def _parts(self, txn: Transaction, name: str) -> Iterator[list[tuple[bytes, bytes]]]:
        try:
            with txn.cursor(self.tables[name]) as cursor:
                entries = iter(cursor)
                while part := list(islice(entries, STEP_RECORDS)):
                    yield part
        except BAD_PAGES as error:
            raise self.damaged(error) from None

    def _meta(self, txn: Transaction, *keys: bytes) -> dict[bytes, bytes]:
        """Return the entries of the table `meta` for those of `keys` that exist."""
        try:
            found = {key: txn.get(key, db=self.tables[META_TABLE]) for key in keys}
        except BAD_PAGES as error:
            raise self.damaged(error) from None
        return {key: value for key, value in found.items() if value is not None}

    def _checksums(self, txn: Transaction) -> Checksums | None:
        stored = self._meta(txn, CHECKSUMS_KEY).get(CHECKSUMS_KEY)
        checksums = None if stored is None else Checksums.decode(stored)
        if stored is not None and checksums is None:
            raise self.damaged(table_differs(META_TABLE))
        return checksums

    # The methods below check the parts of the file that no client reads.

    def store_checksum(self, txn: Transaction) -> StoreChecksum | None:
        """Return the stored checksum of all records; None if an older release wrote last."""
        meta = self._meta(txn, STORE_CHECKSUM_KEY, DIGEST_KEY, CHECKSUMS_KEY)
        checksum = stored_checksum(meta, txn.stat(self._kv)["entries"])
        if checksum is None and CHECKSUMS_KEY in meta:
            raise self.damaged(RECORDS_DIFFER)
        return checksum

    def sum_slice(
        self, txn: Transaction, first: int, last: int, limit: int
    ) -> tuple[StoreChecksum, int]:
        """Check up to `limit` records from `first` on; return their checksum and the next id."""
        run = next(self.runs(txn, first, last, limit, STEP_BYTES), None)
        if run is None:
            return StoreChecksum(), last + 1
        ids = run.ids()
        old = bisect_left(ids, self.checked_from)
        return StoreChecksum().changed(ids, run.records()[:old] if old else []), ids[-1] + 1

    def check_tables(self, txn: Transaction) -> Iterator[None]:
        """Check all small tables; yields after each step."""
        check = TableCheck(self._meta(txn, CHECKSUMS_KEY, JOINT_CHECKSUM_KEY, APPLIED_KEY))
        for name in SMALL_TABLES:
            for part in self._parts(txn, name):
                check.add(name, part)
                if len(part) == STEP_RECORDS:
                    yield
        if difference := check.difference():
            raise self.damaged(difference)

    def _sums(self, txn: Transaction) -> Iterator[StoreChecksum]:
        first = 0
        while first < NEVER:
            found, first = self.sum_slice(txn, first, NEVER - 1, STEP_RECORDS)
            yield found

    # The methods below write records and tables with their checksums.

    def write(
        self, txn: Transaction, records: Records, deleted: Iterable[int], changes: Changes
    ) -> tuple[list[int], list[int]]:
        """Write records, removals, table entries, and the checksums of all that.

        Returns the removed ids, sorted, and their parts of the sum. If the transaction fails,
        the caller must put `checked_from` back.
        """
        entries = {key: value for key, value in changes.items() if key not in _OWN_KEYS}
        meta = self._meta(txn, STORE_CHECKSUM_KEY, DIGEST_KEY, FORMAT_KEY)
        meta |= {
            key: value or b"" for (table, key), value in entries.items() if table == META_TABLE
        }
        checksum = self.store_checksum(txn)
        checksums = self._checksums(txn)
        if checksum is None:
            checksum = StoreChecksum()
            for found in self._sums(txn):
                checksum = checksum.plus(found)
        if checksums is None and self.checked_from != NEVER:
            raise self.damaged(table_differs(META_TABLE))
        if checksums is None and int(meta.get(FORMAT_KEY) or 1) >= Level.V0_4:
            checksums = self._begin_checksums(txn)
        checksum = self._append(txn, records, checksum)
        removed, parts = self._remove(txn, sorted(deleted))
        checksum = checksum.without(StoreChecksum(len(removed), sum(parts)))
        encoded = checksum.encode(meta.get(DIGEST_KEY) or NO_DIGEST)
        if encoded != meta.get(STORE_CHECKSUM_KEY):
            entries[META_TABLE, STORE_CHECKSUM_KEY] = encoded
        if checksums:
            self._write_summed(txn, entries, checksums)
        elif entries:
            self._write_with_joint_checksum(txn, entries)
        return removed, parts

    def _begin_checksums(self, txn: Transaction) -> Checksums:
        for _ in self.check_tables(txn):
            pass
        txn.delete(JOINT_CHECKSUM_KEY, db=self.tables[META_TABLE])
        newest = self.newest(txn)
        self.checked_from = newest + 1 if newest else 0
        sums = {name: table_sum(name, self.table(txn, name)) for name in SMALL_TABLES}
        return Checksums(self.checked_from, sums)

    def _append(self, txn: Transaction, records: Records, checksum: StoreChecksum) -> StoreChecksum:
        cursor = txn.cursor(self._kv)
        for start in range(0, len(records.ids), PUT_SLICE):
            ids = records.ids[start : start + PUT_SLICE]
            values = records.values[start : start + PUT_SLICE]
            keys = list(map(int.to_bytes, ids, repeat(ID_BYTES)))
            old = bisect_left(ids, self.checked_from)
            checksum = checksum.changed(ids, values[:old])
            values[old:] = with_checksums(keys[old:], values[old:])
            _, added = cursor.putmulti(list(zip(keys, values, strict=True)), append=True)
            if added != len(ids):
                raise self.damaged(f"it has a record after {record_name(ids[0])}, which is new")
        return checksum

    def _remove(self, txn: Transaction, ids: list[int]) -> tuple[list[int], list[int]]:
        keys = list(map(int.to_bytes, ids, repeat(ID_BYTES)))
        old = bisect_left(ids, self.checked_from)
        removed = []
        parts = []
        for record_id, key in zip(ids[:old], keys[:old], strict=True):
            if (stored := txn.pop(key, db=self._kv)) is not None:
                removed.append(record_id)
                parts.append(StoreChecksum().changed([record_id], [stored]).total)
        existed = map(txn.delete, keys[old:], repeat(b""), repeat(self._kv))
        newer = list(compress(ids[old:], existed))
        return removed + newer, parts + newer

    def _replace(
        self, txn: Transaction, entries: Changes
    ) -> Iterator[tuple[str, int, list[tuple[bytes, bytes]]]]:
        """Write table entries; yield each old entry with the sign -1 and each new one with 1."""
        for (table, key), value in entries.items():
            database = self.tables[table]
            if (old := txn.get(key, db=database)) is not None:
                yield table, -1, [(key, old)]
            if value is None:
                txn.delete(key, db=database)
            else:
                txn.put(key, value, db=database)
                yield table, 1, [(key, value)]

    def _write_summed(self, txn: Transaction, entries: Changes, checksums: Checksums) -> None:
        for table, sign, entry in self._replace(txn, entries):
            checksums.sums[table] += sign * table_sum(table, entry)
        txn.put(CHECKSUMS_KEY, checksums.encode(), db=self.tables[META_TABLE])

    def _write_with_joint_checksum(self, txn: Transaction, entries: Changes) -> None:
        """Write table entries to a file of format 1 or 2."""
        count = sum(txn.stat(self.tables[table])["entries"] for table in JOINT_TABLES)
        checksum = stored_joint_checksum(self._meta(txn, JOINT_CHECKSUM_KEY, APPLIED_KEY), count)
        if checksum is None:
            checksum = StoreChecksum()
            for table in JOINT_TABLES:
                checksum = joint_checksum(checksum, table, self.table(txn, table))
        for table, sign, entry in self._replace(txn, entries):
            checksum = joint_checksum(checksum, table, entry, sign)
        meta = self.tables[META_TABLE]
        if checksum.records:
            txn.put(
                JOINT_CHECKSUM_KEY, checksum.encode(txn.get(APPLIED_KEY, db=meta) or b""), db=meta
            )
        else:
            txn.delete(JOINT_CHECKSUM_KEY, db=meta)


def _take(pairs: Iterable[tuple[bytes, bytes]], size: int) -> tuple[list[bytes], list[bytes], int]:
    """Take keys and values until the values exceed `size` bytes; also return their size."""
    keys = []
    values = []
    taken = 0
    for key, value in pairs:
        keys.append(key)
        values.append(value)
        taken += len(value)
        if taken > size:
            break
    return keys, values, taken
