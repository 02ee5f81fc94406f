"""The hash of the store that members compare, computed exactly as etcd computes HashKV.

CRC-32C over `key` (the bucket name), then over every record in revision order: its 17 or 18 byte
key (`main`, `_`, `sub`, and `t` for a tombstone) and its serialized KeyValue.
"""

from collections.abc import Iterator
from itertools import islice
from struct import Struct

import google_crc32c

from pykvd.common.steps import STEP
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.store_file import StoreFile
from pykvd.store.mvcc.integrity.store_checksum import STEP_BYTES
from pykvd.store.mvcc.record import FLAGS, MAIN_SHIFT, SUB_SHIFT, TOMBSTONE
from pykvd.store.mvcc.record_run import RecordRun, run_of

_KEY = Struct(">QcQ")
_SUB_MASK = (1 << MAIN_SHIFT) - 1
#: etcd's database file is hashed in batches of this many records, whatever their size.
_UNSIZED_RECORDS = 32
#: The starting value of the hash, which is also the hash of a store without records.
SEED: int = google_crc32c.extend(0, b"key")


def record_key(record_id: int) -> bytes:
    """The key of a record in etcd's database."""
    sub = (record_id & _SUB_MASK) >> SUB_SHIFT
    key = _KEY.pack(record_id >> MAIN_SHIFT, b"_", sub)
    return key + b"t" if record_id & TOMBSTONE else key


def hash_kv(environment: StoreFile, revision: int, compact_revision: int) -> int:
    """Hash the records up to `revision`.

    Records at or below `compact_revision` count only if a compaction at `revision` would keep them,
    unless that keeps nothing; tombstones of `compact_revision` itself never count. Before the first
    compaction it is -1. No record has a negative revision. Records that the sweep has yet to remove
    change nothing.
    """
    if revision < 0:
        return SEED
    last = (revision + 1 << MAIN_SHIFT) - 1
    kept: set[int] = set()
    if 0 <= compact_revision < revision:
        kept = _kept(environment, revision, recreated=False)
    if compact_revision >= 0 and not kept:
        kept = _kept(environment, compact_revision, recreated=True)
    compacted = (compact_revision + 1 << MAIN_SHIFT) - 1
    crc = SEED
    for run in _runs(environment, last):
        if int.from_bytes(run.keys[0]) > compacted or kept.issuperset(ids := run.ids()):
            crc = run.hashed(crc)
        else:
            crc = run.only([each in kept or each > compacted for each in ids]).hashed(crc)
    return crc


def _runs(file: StoreFile, last: int) -> Iterator[RecordRun]:
    """Yield a file's records up to the id `last`, in batches."""
    if isinstance(file, Environment):
        yield from file.runs(0, last, STEP, STEP_BYTES)
        return
    records = file.scan(0, last)
    while some := list(islice(records, _UNSIZED_RECORDS)):
        yield run_of(some)


def _kept(environment: StoreFile, revision: int, *, recreated: bool) -> set[int]:
    """The newest record of each key that exists at a revision.

    A key that the revision deletes and creates again counts only with `recreated`: etcd's hash
    leaves it out, but a compaction must keep it.
    """
    newest: dict[bytes, int] = {}
    deleted: list[bytes] = []
    for run in _runs(environment, (revision + 1 << MAIN_SHIFT) - 1):
        ids = run.ids()
        names = run.names()
        newest.update(zip(names, ids, strict=True))
        for at in [at for at, each in enumerate(ids) if each & TOMBSTONE]:
            if newest[names[at]] == ids[at]:
                del newest[names[at]]
            if ids[at] >> MAIN_SHIFT == revision and not recreated:
                deleted.append(names[at])
    for name in deleted:
        newest.pop(name, None)
    return set(newest.values())


def hash_all(environment: Environment) -> int:
    """CRC-32C over every table, key and value; it is only valid for one member's file."""
    crc = 0
    current = ""
    for table, key, value in environment.everything():
        if table != current:
            crc, current = google_crc32c.extend(crc, table.encode()), table
        crc = google_crc32c.extend(google_crc32c.extend(crc, key), value)
    return crc


assert FLAGS < 1 << SUB_SHIFT
