"""A data directory to open, close and compare."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.datadir.storage import Storage, open_storage
from pykvd.store.membership import Member

if TYPE_CHECKING:
    from pathlib import Path


MEMBER = Member(1, "", ("http://127.0.0.1:2380",))
BOOTSTRAP = Bootstrap(Identity(1, 2), [MEMBER], joining=False)


def opened(data_dir: Path, bootstrap: Bootstrap | None = BOOTSTRAP) -> Storage:
    def fail(error: BaseException) -> None:
        raise error

    return open_storage(
        data_dir, None, bootstrap=bootstrap, sync=False, post=lambda work: work(), on_failure=fail
    )


def closed(storage: Storage) -> None:
    storage.wal.close()
    storage.backend.close()
    storage.lock.release()


def contents(path: Path) -> dict[Path, bytes]:
    """Every file but LMDB's own lock."""
    files = [each for each in path.rglob("*") if each.is_file() and each.name != "lock.mdb"]
    return {each: each.read_bytes() for each in files}
