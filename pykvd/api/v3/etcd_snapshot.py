"""Snapshots in etcd's format (`--snapshot-format=etcd`); loaded for the first one.

A bbolt file starts with the location of its root, so it cannot be sent while it is made. The store
is copied to a temporary file, which is converted to another one.
"""

import asyncio
import errno
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import BinaryIO

from pykvd.common.files import layout
from pykvd.common.pacing import Pacer
from pykvd.store.etcdfiles.conversion import write_database
from pykvd.store.mvcc.backend.backend import Backend

_CHUNK = 1 << 20


@asynccontextmanager
async def etcd_database(
    backend: Backend, scratch: Path, lock: asyncio.Lock
) -> AsyncIterator[tuple[BinaryIO, int]]:
    """The committed state as etcd's database, and its size. Raises OSError, lmdb.Error.

    `lock` is held during the conversion, so that concurrent calls do not fill the disk together.
    """
    with tempfile.TemporaryFile(dir=scratch) as database:
        async with lock:
            with tempfile.TemporaryDirectory(layout.SCRATCH_SUFFIX, "snapshot-", scratch) as folder:
                copy = scratch / Path(folder).name / "data.mdb"
                with copy.open("wb") as file:
                    await _copy_store(backend, Pacer(file.fileno(), file.write).write, scratch)
                pacer = Pacer(database.fileno(), database.write)
                # If the call is cancelled, the converting thread ends by failing at its next write
                # to the closed file.
                await asyncio.to_thread(write_database, copy, database, lambda _: None, pacer=pacer)
        size = database.seek(0, os.SEEK_END)
        database.seek(0)
        yield database, size


async def _copy_store(backend: Backend, write: Callable[[bytes], object], scratch: Path) -> None:
    async with backend.export() as export:
        # Require disk space for the two temporary files, and once more for the member's own writes.
        needed = 3 * export.size
        if shutil.disk_usage(scratch).free < needed:
            raise OSError(errno.ENOSPC, f"etcd's format needs {needed} free bytes in {scratch}")
        source = export.open()
        while block := await asyncio.to_thread(source.read, _CHUNK):
            await asyncio.to_thread(write, block)
