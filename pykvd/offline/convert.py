"""Converts snapshot files between pykvd's and etcd's format."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from pykvd.common.files import durable, owners
from pykvd.common.files.modes import make_private
from pykvd.common.files.oserrors import reason
from pykvd.offline.snapshot_file import (
    RestoreError,
    check_digest,
    digest_of,
    ends_with_cut_digest,
    opened,
    opened_etcd,
)
from pykvd.store.datadir.disk_errors import system_errors
from pykvd.store.datadir.storage import reading
from pykvd.store.etcdfiles.conversion import QUOTAS_LEFT_OUT, fill_store, write_database
from pykvd.store.etcdfiles.database import is_etcd
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.tables import META_TABLE, QUOTA_KEY

Progress = Callable[[int, int], object]
"""Called with the bytes done and the total bytes."""


def format_of(path: Path) -> str:
    """The format of a snapshot: `pykvd` or `etcd`."""
    return "etcd" if is_etcd(path) else "pykvd"


def convert_snapshot(
    source: Path,
    target: Path,
    progress: Progress,
    *,
    replace: bool = False,
    warn: Callable[[str], object] = lambda _: None,
) -> str:
    """Convert a snapshot of pykvd to etcd's format, or the reverse; returns the new format.

    Without `replace` the file `target` must not exist. It is written atomically. `warn` gets a text
    about what the other format cannot hold. Raises RestoreError.
    """
    size = check_digest(source)
    if not replace and os.path.lexists(target):
        raise RestoreError(f"{target} exists")
    if ends_with_cut_digest(size):
        warn("the snapshot does not end with its checksum, so only its structure is checked")
    to_ours = is_etcd(source)
    with appearing(target) as part:
        if to_ours:
            with opened_etcd(source) as database:
                fill_store(database, part.parent, lambda done: progress(done, size))
        else:
            # Opening the source checks that it is a complete store. The conversion then opens it
            # again.
            with opened(source, size, readonly=True) as environment:
                if any(key.startswith(QUOTA_KEY) for key, _ in environment.table(META_TABLE)):
                    warn(QUOTAS_LEFT_OUT)
            try:
                with part.open("xb", buffering=1 << 20) as file, reading(source):
                    write_database(source, file, lambda done: progress(done, size))
            except StoreDamagedError as error:
                raise RestoreError(f"invalid database: {error.reason}") from None
    return format_of(target)


@contextmanager
def appearing(target: Path) -> Iterator[Path]:
    """Yield a temporary file; on success append its digest and rename it to `target`."""
    try:
        owners.check_output(target)
        with durable.scratch(target) as scratch:
            part = scratch / "data.mdb"
            with system_errors(part):
                yield part
            with part.open("r+b") as file:
                file.write(digest_of(file, part.stat().st_size))
                make_private(part, 0o600)
                owners.keep_owner(file.fileno(), target)
            durable.publish(part, target)
    except OSError as error:
        raise RestoreError(f"write {target}: {reason(error)}") from None
