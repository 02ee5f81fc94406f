"""Selects keys by prefixes and patterns, and reads them from a store's file in bounded memory."""

import fnmatch
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.pb.kv_pb2 import KeyValue
from pykvd.store.archive import ArchiveError
from pykvd.store.mvcc.integrity.verify import read_records
from pykvd.store.mvcc.record import TOMBSTONE, keys_of
from pykvd.store.mvcc.record_parsing import parse

if TYPE_CHECKING:
    import sqlite3


class Selection:
    """A set of keys, given by prefixes and shell patterns, for a partial restore.

    A key must lie below one of the prefixes and match one of the patterns; an empty list of either
    allows any key.

    Patterns are those of the shell, but `*` also matches `/`.
    """

    def __init__(self, prefixes: Sequence[bytes] = (), patterns: Sequence[bytes] = ()) -> None:
        wanted = prefixes or [re.split(rb"[*?\[]", each)[0] for each in patterns] or [b""]
        #: Prefixes that cover all selected keys, in order, none within another.
        self.prefixes: tuple[bytes, ...] = ()
        for each in sorted(wanted):
            if not each.startswith(self.prefixes):
                self.prefixes += (each,)
        translated = (fnmatch.translate(each.decode("latin-1")) for each in patterns)
        self._pattern = re.compile("|".join(translated).encode("latin-1"))

    def __contains__(self, key: bytes) -> bool:
        return key.startswith(self.prefixes) and self._pattern.match(key) is not None


class _SortedPairs:
    """Iterates, any number of times, over the key-value pairs in a SQLite file, in key order."""

    def __init__(self, database: "sqlite3.Connection") -> None:
        self._database = database

    def __iter__(self) -> Iterator[KeyValue]:
        found = self._database.execute("SELECT record FROM pairs WHERE record NOTNULL ORDER BY key")
        return (parse(record) for (record,) in found)


@contextmanager
def selected(file: Path, selection: Selection) -> Iterator[Iterable[KeyValue]]:
    """Yield the selected live pairs of a data file in key order, sorted in a file beside it."""
    # Import sqlite3 only here, because Python may be built without it.
    import sqlite3  # noqa: PLC0415

    try:
        with closing(sqlite3.connect(file.with_name("selected.sqlite"))) as database:
            database.executescript(
                "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;"
                "CREATE TABLE pairs (key BLOB PRIMARY KEY, record BLOB)"
            )
            for ids, records in read_records(file, 1):
                rows = [
                    (key, None if record_id & TOMBSTONE else record)
                    for record_id, key, record in zip(ids, keys_of(records), records, strict=True)
                    if key in selection
                ]
                database.executemany("REPLACE INTO pairs VALUES (?, ?)", rows)
            yield _SortedPairs(database)
    except sqlite3.Error as error:
        raise ArchiveError(f"sort the keys in {file.parent}: {error}") from None
