"""Takes compacted history out of a restored store.

An archive replays every change since its snapshot, and these can add up to many times the quota.
"""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import lmdb

from pykvd.common.files import durable
from pykvd.offline.reporting import RestoreReport
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.verify import CHECKED_TOGETHER
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE, keys_of
from pykvd.store.mvcc.tables import COMPACT_KEY, META_TABLE

_REMOVED_AT_ONCE = 10_000


def trim(environment: Environment, report: RestoreReport) -> None:
    """Remove compacted records from a restored store, and shrink its file.

    The file is replaced, so the caller must close `environment` next.
    """
    ids = sorted(_compacted(environment))
    if not ids:
        return
    for start in range(0, len(ids), _REMOVED_AT_ONCE):
        environment.write([], ids[start : start + _REMOVED_AT_ONCE], {})
    with tempfile.TemporaryDirectory(dir=environment.path) as scratch:
        copy = Path(scratch) / "copy"
        try:
            environment.copy_to(copy)
        except (OSError, lmdb.Error) as error:  # a full disk must not prevent a restore
            report("could not defragment the store: run `pykvctl defrag` later", error=str(error))
        else:
            durable.rename(copy / "data.mdb", environment.path / "data.mdb")


def _compacted(environment: Environment) -> Iterator[int]:
    """Yield the IDs of the records that the store's compaction has made unreachable.

    The rule is that of `compact_key`.
    """
    revision = int(dict(environment.table(META_TABLE)).get(COMPACT_KEY, b"0"))
    if not revision:
        return
    newest: dict[bytes, int] = {}
    for ids, records in environment.slices(CHECKED_TOGETHER):
        for record_id, key in zip(ids, keys_of(records), strict=True):
            if record_id >> MAIN_SHIFT > revision:
                return
            if older := newest.pop(key, 0):
                yield older
            if record_id & TOMBSTONE and record_id >> MAIN_SHIFT < revision:
                yield record_id
            else:
                newest[key] = record_id
