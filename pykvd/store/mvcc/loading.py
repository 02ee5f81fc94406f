"""Builds what a store keeps in memory from the records of a data file."""

from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from pathlib import Path

from pykvd.pb.rpc_pb2 import RangeResponse
from pykvd.store.mvcc.backend.written_ids import WrittenIds
from pykvd.store.mvcc.index import Index, LiveEntry, Slice
from pykvd.store.mvcc.integrity.page_format import Records
from pykvd.store.mvcc.integrity.verify import CHECKED_TOGETHER, read_records
from pykvd.store.mvcc.record import FRESH, LEASED, MAIN_SHIFT, TOMBSTONE, keys_of


class Loaded:
    """A file's index, record ids, leases of keys and newest revision; empty until `read`."""

    def __init__(self) -> None:
        self.index = Index()
        self.ids = WrittenIds()
        self.lease_of: dict[bytes, int] = {}
        self.revision = 1

    def read(
        self,
        file: Path,
        wanted: Callable[[bytes], bool] | None = None,
        *,
        size: int | None = None,
        wait: Callable[[int], int] | None = None,
        progress: Callable[[int, int], None] | None = None,
    ) -> None:
        """Check a data file and build its index, on any thread.

        For the arguments see `Store.load` and `read_records`.
        """
        slices = self._slices(
            read_records(file, CHECKED_TOGETHER, size, wait=wait, progress=progress)
        )
        self.index.load(_chosen(slices, wanted) if wanted else map(self._note_ids, slices))
        # `lease_of` now has the lease of each key's last leased record. Keep it only where that
        # record is still the key's newest.
        for key in list(self.lease_of):
            found = self.index.find(key)
            if not (found and found[0] & LEASED):
                del self.lease_of[key]

    def _note_ids(self, piece: Slice) -> Slice:
        self.ids.add(piece[0])
        return piece

    def _slices(self, batches: Iterator[Records]) -> Iterator[Slice]:
        """Yield the records in the form that the index loads; note leases and the revision."""
        for ids, records in batches:
            keys = keys_of(records)
            self.revision = ids[-1] >> MAIN_SHIFT
            yield ids, keys, self._entries(ids, keys, records)

    def _entries(self, ids: list[int], keys: list[bytes], records: list[bytes]) -> list[LiveEntry]:
        """Build the index entries; parse the records whose ids are not enough, and note leases."""
        entries: list[LiveEntry] = list(ids)
        positions = [
            position
            for position, each in enumerate(ids)
            if each & LEASED or not each & (FRESH | TOMBSTONE)
        ]
        # Parsing many records as one RangeResponse takes a fraction of the time of parsing them one
        # by one.
        parsed = RangeResponse.FromString(b"".join(map(records.__getitem__, positions)))
        for position, kv in zip(positions, parsed.kvs, strict=True):
            each = ids[position]
            if not each & FRESH:
                entries[position] = each, kv.create_revision, kv.version
            if each & LEASED:
                self.lease_of[keys[position]] = kv.lease
        return entries


def _chosen(slices: Iterable[Slice], wanted: Callable[[bytes], bool]) -> Iterator[Slice]:
    """Yield only the records of `wanted` keys, and of keys that have or had a lease."""
    leased: set[bytes] = set()
    for ids, keys, entries in slices:
        leased.update(key for each, key in zip(ids, keys, strict=True) if each & LEASED)
        chosen = [key in leased or wanted(key) for key in keys]
        if any(chosen):
            some = list(compress(entries, chosen))
            yield list(compress(ids, chosen)), list(compress(keys, chosen)), some
