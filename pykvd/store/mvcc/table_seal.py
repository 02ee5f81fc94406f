"""The seal of leases, users and roles: a checksum like that of the records (`seal.py`).

It is stored with the applied index, so that it is void once a program without seals has run.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from google_crc32c import value as crc32c

from pykvd.store.mvcc.seal import Seal, total
from pykvd.store.mvcc.tables import (
    APPLIED_KEY,
    AUTH_TABLE,
    LEASE_TABLE,
    META_TABLE,
    ROLE_TABLE,
    USER_TABLE,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    import lmdb

TABLE_SEAL_KEY = b"table_seal"
SEALED_TABLES = (LEASE_TABLE, AUTH_TABLE, USER_TABLE, ROLE_TABLE)
TABLES_DIFFER = "stored leases, users or roles differ from their checksum"


def sealed_entries(
    read: Callable[[str], Iterable[tuple[bytes, bytes]]],
) -> Iterator[tuple[int, bytes]]:
    """The entries of the sealed tables, which `read` gives by name, as ids and values."""
    return ((_id(table, key), value) for table in SEALED_TABLES for key, value in read(table))


def stored_table_seal(meta: Mapping[bytes, bytes], entries: int) -> Seal | None:
    """The seal in the table `meta` of a file with this many sealed entries; None if it has none."""
    return Seal.decode(meta.get(TABLE_SEAL_KEY, b""), entries, meta.get(APPLIED_KEY, b""))


def write_entries(
    txn: lmdb.Transaction[bytes],
    tables: Mapping[str, lmdb._Database],
    entries: Mapping[tuple[str, bytes], bytes | None],
) -> None:
    """Put or delete table entries and update the seal; a deleted seal is recomputed."""
    meta = tables[META_TABLE]
    seal = None
    if (META_TABLE, TABLE_SEAL_KEY) not in entries:
        known = {key: txn.get(key, db=meta) or b"" for key in (TABLE_SEAL_KEY, APPLIED_KEY)}
        count = sum(txn.stat(tables[table])["entries"] for table in SEALED_TABLES)
        seal = stored_table_seal(known, count)
    for (table, key), value in entries.items():
        if seal is not None and table in SEALED_TABLES:
            if (old := txn.get(key, db=tables[table])) is not None:
                seal = seal.changed([_id(table, key)], [old], -1)
            if value is not None:
                seal = seal.changed([_id(table, key)], [value])
        if value is None:
            txn.delete(key, db=tables[table])
        else:
            txn.put(key, value, db=tables[table])
    if seal is None:
        seal = total(sealed_entries(lambda table: txn.cursor(tables[table])))
    if seal.records:
        txn.put(TABLE_SEAL_KEY, seal.encode(txn.get(APPLIED_KEY, db=meta) or b""), db=meta)
    else:
        txn.delete(TABLE_SEAL_KEY, db=meta)


def _id(table: str, key: bytes) -> int:
    checksum: int = crc32c(table.encode() + key)
    return checksum
