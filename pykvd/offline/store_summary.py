"""Finds the hash and the live keys of a data file in the pass that checks it."""

from collections.abc import Callable, Iterable
from itertools import repeat
from pathlib import Path

from google_crc32c import extend

from pykvd.store.mvcc.backend.store_file import StoreFile
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.verify import CHECKED_TOGETHER, read_records
from pykvd.store.mvcc.record import ID_BYTES, TOMBSTONE, keys_of
from pykvd.store.mvcc.tables import RECORD_TABLE, SMALL_TABLES


class StoreSummary:
    """Computes a store's hash and live keys in the same pass that checks its file.

    The hash equals that of `hash_all`, which takes the tables in the order of their names.
    """

    def __init__(self) -> None:
        self.live: set[bytes] = set()
        self._crc = 0
        self._table = ""

    def read(self, file: Path, size: int, progress: Callable[[int, int], object]) -> None:
        """Check a data file, and hash its tables in name order up to that of the key records."""
        batches = read_records(
            file, CHECKED_TOGETHER, size, free_list=False, progress=progress, on_table=self._note
        )
        for ids, records in batches:
            try:
                keys = keys_of(records)
            except IndexError:
                # A record is malformed. Data files of formats 1 and 2 have a single checksum, which
                # is compared only at their end. Read on to there, because a checksum error names
                # the cause better.
                for _ in batches:
                    pass
                raise StoreDamagedError(file, -1, "a record has no key") from None
            self._add_records(ids, keys, records)

    def finish(self, store: StoreFile) -> int:
        """Hash the tables that follow the key records by name; return the whole store's hash."""
        for table in sorted(SMALL_TABLES):
            if table > RECORD_TABLE:
                self._add_table(table, store.table(table))
        return self._crc

    def _note(self, table: str, entries: Iterable[tuple[bytes, bytes]]) -> None:
        if table < RECORD_TABLE:
            self._add_table(table, entries)

    def _add_table(self, table: str, entries: Iterable[tuple[bytes, bytes]]) -> None:
        for key, value in entries:
            self._hash(table, key + value)

    def _add_records(self, ids: list[int], keys: list[bytes], records: list[bytes]) -> None:
        packed_ids = list(map(int.to_bytes, ids, repeat(ID_BYTES)))
        parts = packed_ids + records
        parts[::2] = packed_ids
        parts[1::2] = records
        self._hash(RECORD_TABLE, b"".join(parts))
        for record_id, key in zip(ids, keys, strict=True):
            if record_id & TOMBSTONE:
                self.live.discard(key)
            else:
                self.live.add(key)

    def _hash(self, table: str, content: bytes) -> None:
        if table != self._table:
            assert table > self._table
            self._crc, self._table = extend(self._crc, table.encode()), table
        self._crc = extend(self._crc, content)
