"""The checksums of the small tables: sums over their entries, which each commit updates.

From format 3 on each table has one (`Checksums`). Older formats have a joint checksum for leases,
users and roles. That is stored with the applied index, so that it is void once a program that does
not know it has run.
"""

from collections.abc import Iterable, Mapping
from struct import Struct
from typing import NamedTuple

from google_crc32c import extend
from google_crc32c import value as crc32c

from pykvd.store.mvcc.integrity.store_checksum import StoreChecksum
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    AUTH_TABLE,
    LEASE_TABLE,
    META_TABLE,
    ROLE_TABLE,
    SMALL_TABLES,
    USER_TABLE,
)

#: The `meta` entry with the joint checksum of leases, users and roles, in files of formats 1 and 2.
JOINT_CHECKSUM_KEY = b"table_seal"
JOINT_TABLES = (LEASE_TABLE, AUTH_TABLE, USER_TABLE, ROLE_TABLE)
TABLES_DIFFER = "stored leases, users or roles differ from their checksum"
#: The `meta` entry with a checksum for each small table, in files from format 3 on.
CHECKSUMS_KEY = b"checksums"

_CHECKSUMS = Struct(f">{ID_BYTES}s{len(SMALL_TABLES)}QI")
_MASK = (1 << 64) - 1

Entries = Iterable[tuple[bytes, bytes]]


class Checksums(NamedTuple):
    """The checksums of all small tables, as stored in the `meta` entry CHECKSUMS_KEY.

    That entry has a CRC of its own, and is not part of any table's checksum.
    """

    checked_from: int
    """Records from this id on are stored with a checksum each."""
    sums: dict[str, int]
    """By table."""

    def encode(self) -> bytes:
        """Encode for the table `meta`."""
        sums = (self.sums[table] & _MASK for table in SMALL_TABLES)
        body = _CHECKSUMS.pack(self.checked_from.to_bytes(ID_BYTES), *sums, 0)[:-4]
        return body + int.to_bytes(crc32c(body), 4)

    @classmethod
    def decode(cls, data: bytes) -> "Checksums | None":
        """Decode the stored table checksums; None if the entry itself is corrupt."""
        if len(data) != _CHECKSUMS.size:
            return None
        first, *sums, crc = _CHECKSUMS.unpack(data)
        if crc != crc32c(data[:-4]):
            return None
        return cls(int.from_bytes(first), dict(zip(SMALL_TABLES, sums, strict=True)))


def table_sum(table: str, entries: Entries) -> int:
    """What these entries add to the checksum of their table."""
    own = CHECKSUMS_KEY if table == META_TABLE else None
    return sum(len(key) << 32 | extend(crc32c(key), value) for key, value in entries if key != own)


def table_differs(table: str) -> str:
    """The text for a table that does not match its checksum."""
    return f"its table {table} differs from its checksum"


def joint_checksum(
    checksum: StoreChecksum, table: str, entries: Entries, sign: int = 1
) -> StoreChecksum:
    """Add entries to the shared checksum of leases, users and roles; `sign` -1 removes them."""
    if table not in JOINT_TABLES:
        return checksum
    pairs = list(entries)
    ids = [crc32c(table.encode() + key) for key, _ in pairs]
    return checksum.changed(ids, (value for _, value in pairs), sign)


def stored_joint_checksum(meta: Mapping[bytes, bytes], entries: int) -> StoreChecksum | None:
    """Return the stored checksum of leases, users and roles, if it covers this many entries."""
    return StoreChecksum.decode(
        meta.get(JOINT_CHECKSUM_KEY, b""), entries, meta.get(APPLIED_KEY, b"")
    )


class TableCheck:
    """Compares the small tables of a file, given in parts, with the checksums in its `meta`."""

    def __init__(self, meta: Mapping[bytes, bytes]) -> None:
        self._meta = meta
        self._sums = dict.fromkeys(SMALL_TABLES, 0)
        self._checksum = StoreChecksum()

    def add(self, table: str, entries: Entries) -> None:
        """Add some entries of a table, `meta` too."""
        if CHECKSUMS_KEY in self._meta:
            self._sums[table] += table_sum(table, entries)
        else:
            self._checksum = joint_checksum(self._checksum, table, entries)

    def differing(self) -> list[str]:
        """Return the tables that differ from their checksum; with a joint checksum, all of them."""
        if CHECKSUMS_KEY not in self._meta:
            written = stored_joint_checksum(self._meta, self._checksum.records)
            return [] if written in (None, self._checksum) else list(JOINT_TABLES)
        stored = Checksums.decode(self._meta[CHECKSUMS_KEY])
        if stored is None:
            return [META_TABLE]
        return [table for table, found in self._sums.items() if found & _MASK != stored.sums[table]]

    def difference(self) -> str:
        """What is wrong with the tables; empty if nothing is."""
        tables = self.differing()
        if not tables:
            return ""
        return table_differs(tables[0]) if CHECKSUMS_KEY in self._meta else TABLES_DIFFER
