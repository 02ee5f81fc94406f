"""The hash of the store that members compare, computed exactly as etcd computes HashKV.

CRC-32C over `key` (the bucket name), then over every record in revision order: its 17 or 18 byte
key (`main`, `_`, `sub`, and `t` for a tombstone) and its serialized KeyValue.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice, repeat
from struct import Struct
from typing import TYPE_CHECKING, Protocol

import google_crc32c

from pykvd.common.steps import STEP
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.store_file import StoreFile
from pykvd.store.mvcc.integrity.store_checksum import STEP_BYTES
from pykvd.store.mvcc.record import FLAGS, ID_BYTES, MAIN_SHIFT, SUB_SHIFT, TOMBSTONE
from pykvd.store.mvcc.record_run import RecordRun, run_of

if TYPE_CHECKING:
    from pykvd.store.mvcc.index import Index

_KEY = Struct(">QcQ")
_SUB_MASK = (1 << MAIN_SHIFT) - 1
#: etcd's database file is hashed in batches of this many records, whatever their size.
_UNSIZED_RECORDS = 32
#: The starting value of the hash, which is also the hash of a store without records.
SEED: int = google_crc32c.extend(0, b"key")
#: The size in bytes of the filter of keys. It mistakes 6 % of a million keys for repeated ones.
_FILTER_SLOTS = 8 << 20
_NO_RECORD = 0
_ABOVE_ALL_IDS = 1 << 8 * ID_BYTES
#: After so many batches of up to STEP_BYTES, `hash_loaded` releases the pages that it has read.
_RESIDENT_RUNS = 32

#: A function that yields a file's records up to a revision, in batches.
_Runs = Callable[[int], Iterable[RecordRun]]
#: A function that tells for each record of a batch whether a compaction keeps it.
_Kept = Callable[[RecordRun], list[bool]]


class _KeptAt(Protocol):
    def __call__(self, revision: int, *, recreated: bool) -> _Kept:
        """Choose the newest record of each key that exists at a revision.

        A key that the revision deletes and creates again counts only with `recreated`: etcd's hash
        leaves it out, but a compaction must keep it. Later records get any answer.
        """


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
    runs = partial(_runs, environment)
    return _hash(runs, partial(_kept_in_file, runs), revision, compact_revision)


def hash_loaded(
    environment: Environment, index: "Index", revision: int, compact_revision: int
) -> int:
    """Return `hash_kv` of a file that was just loaded into `index`; neither may change meanwhile.

    This reads the file once, and keeps neither its keys nor its pages in memory.
    """

    def runs(last: int) -> Iterator[RecordRun]:
        for number, run in enumerate(_runs(environment, last), 1):
            yield run
            if number % _RESIDENT_RUNS == 0:
                environment.scanning.release_pages()

    with environment.scanning:
        return _hash(runs, partial(_kept_in_index, index), revision, compact_revision)


def _hash(runs: _Runs, kept_at: _KeptAt, revision: int, compact_revision: int) -> int:
    if revision < 0:
        return SEED
    if compact_revision < 0:
        crc = SEED
        for run in runs(revision):
            crc = run.hashed(crc)
        return crc
    if compact_revision < revision:
        kept = kept_at(revision, recreated=False)
        crc, keeps_any = _hash_kept(runs(revision), compact_revision, kept)
        if keeps_any:
            return crc
    kept = kept_at(compact_revision, recreated=True)
    return _hash_kept(runs(revision), compact_revision, kept)[0]


def _hash_kept(runs: Iterable[RecordRun], compact_revision: int, kept: _Kept) -> tuple[int, bool]:
    """Hash the records after `compact_revision`, and the `kept` ones up to it.

    The second result says whether any record is kept, be it before or after that revision.
    """
    compacted = _last_id(compact_revision)
    crc = SEED
    keeps_any = False
    for run in runs:
        if keeps_any and int.from_bytes(run.keys[0]) > compacted:
            crc = run.hashed(crc)
            continue
        chosen = kept(run)
        keeps_any = keeps_any or any(chosen)
        later = bisect_right(run.keys, compacted, key=int.from_bytes)
        chosen[later:] = [True] * (len(chosen) - later)
        crc = (run if all(chosen) else run.only(chosen)).hashed(crc)
    return crc, keeps_any


def _last_id(revision: int) -> int:
    return (revision + 1 << MAIN_SHIFT) - 1


def _runs(file: StoreFile, revision: int) -> Iterator[RecordRun]:
    """Yield a file's records up to a revision, in batches."""
    if isinstance(file, Environment):
        yield from file.runs(0, _last_id(revision), STEP, STEP_BYTES)
        return
    records = file.scan(0, _last_id(revision))
    while some := list(islice(records, _UNSIZED_RECORDS)):
        yield run_of(some)


def _kept_in_index(index: "Index", revision: int, *, recreated: bool) -> _Kept:
    """The `_KeptAt` of a file that has an index."""
    # A key without past versions has only one record, which is kept.
    dropped: list[int] = []
    for name, past in index.past.items():
        is_left_out = not recreated and index.deletes(name, revision)
        newest = _NO_RECORD if is_left_out else index.id_at(name, revision)
        ids = index.history(name, _ABOVE_ALL_IDS, len(past) + 1)
        dropped += [each for each in ids if each != newest]
    dropped.sort()

    def kept(run: RecordRun) -> list[bool]:
        chosen = [True] * len(run.keys)
        first = bisect_left(dropped, int.from_bytes(run.keys[0]))
        end = bisect_right(dropped, int.from_bytes(run.keys[-1]))
        for each in dropped[first:end]:
            chosen[bisect_left(run.keys, each.to_bytes(ID_BYTES))] = False
        return chosen

    return kept


def _kept_in_file(runs: _Runs, revision: int, *, recreated: bool) -> _Kept:
    """The `_KeptAt` of a file without an index, which it reads once for that.

    Most keys have one record, and need no memory here. A Bloom filter with one hash function finds
    the keys that may have several; a false positive only takes an entry of `newest`.
    """
    seen = bytearray(_FILTER_SLOTS)
    newest: dict[bytes, int] = {}
    deleted: list[bytes] = []
    for run in runs(revision):
        for name, each in zip(run.names(), run.ids(), strict=True):
            slot = hash(name) % _FILTER_SLOTS
            if seen[slot]:
                newest[name] = each
            seen[slot] = True
            if each & TOMBSTONE and each >> MAIN_SHIFT == revision and not recreated:
                deleted.append(name)
    newest.update(zip(deleted, repeat(_NO_RECORD)))

    def kept(run: RecordRun) -> list[bool]:
        pairs = zip(run.names(), run.ids(), strict=True)
        return [not each & TOMBSTONE and newest.get(name, each) == each for name, each in pairs]

    return kept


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
