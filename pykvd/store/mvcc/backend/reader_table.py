"""Keeps LMDB's table of readers off the disk.

Each read writes to that table, which is a mapped `lock.mdb`. On a stalled file system the write
blocks, and py-lmdb holds the interpreter lock meanwhile. No other process needs the table, because
the data directory has its own lock.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from pykvd.common.open_files import DOWNLOADS_MAX

MEMORY = "/dev/shm"  # noqa: S108 - only a private folder in it is used
#: Read transactions at a time: those of clients' downloads, and as many for the member itself.
READERS = 2 * DOWNLOADS_MAX
#: A head, and a cache line for each reader.
TABLE_BYTES = 4096 + 64 * READERS


@contextmanager
def readers_in_memory(directory: Path) -> Iterator[Path]:
    """A name under which to open an environment now; its own where there is no MEMORY."""
    with ExitStack() as stack:
        try:
            alias = Path(stack.enter_context(TemporaryDirectory(prefix="pykvd-", dir=MEMORY)))
            # Written out, because a hole would raise SIGBUS once that file system is full.
            (alias / "lock.mdb").write_bytes(bytes(TABLE_BYTES))
            file = Path(os.fspath(directory), "data.mdb").absolute()
            os.close(os.open(file, os.O_RDWR | os.O_CREAT, 0o644))
            (alias / "data.mdb").symlink_to(file)
        except OSError:
            alias = directory
        yield alias
