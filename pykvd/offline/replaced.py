"""Records in a restored store which store it replaces, so that its archiver retires that timeline.

`pykvctl hosts restore` moves the data itself, and runs this module with the old and the new data
directory.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pykvd.offline.directory import DATA_FILE, stopped_member
from pykvd.offline.snapshot_file import opened
from pykvd.store.archive import REPLACED_KEY
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.tables import DIGEST_KEY, IDENTITY_KEY, META_TABLE

_NONE = b"none 0"


def record_replaced(store: Environment, old_data_dir: Path | None) -> None:
    """Record in a restored store which old store it replaces: that in `old_data_dir`, if any."""
    replaced = _describe(old_data_dir) if old_data_dir else _NONE
    store.write([], [], {(META_TABLE, REPLACED_KEY): replaced})


def _describe(data_dir: Path) -> bytes:
    # Damage in the old store must not stop the restore that replaces it. The old store's timeline
    # then stays in the archive, and is reported.
    with suppress(Exception), _store_of(data_dir, readonly=True) as store:
        meta = dict(store.table(META_TABLE))
        # A store without a cluster identity was itself restored and never started. So pass on its
        # record of the store that it had replaced.
        if IDENTITY_KEY not in meta:
            return meta.get(REPLACED_KEY, _NONE)
        crc = Digest.decode(meta[DIGEST_KEY]).newest.crc if DIGEST_KEY in meta else 0
        return b"%s %d" % (meta[IDENTITY_KEY].split()[0], crc)
    return _NONE


@contextmanager
def _store_of(data_dir: Path, *, readonly: bool) -> Iterator[Environment]:
    with stopped_member(data_dir) as member:
        file = (member.store or member.path) / DATA_FILE
        path = file if readonly else file.parent
        with opened(path, file.stat().st_size, readonly=readonly) as store:
            yield store


if __name__ == "__main__":
    with _store_of(Path(sys.argv[2]), readonly=False) as restored:
        record_replaced(restored, Path(sys.argv[1]))
