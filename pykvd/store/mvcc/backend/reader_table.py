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

# The memory file system for LMDB's lock file. It is shared with other users, but only a private
# folder in it is used.
MEMORY = "/dev/shm"  # noqa: S108
#: The most LMDB read transactions at a time: those of clients' snapshot downloads, and as many for
#: the member itself.
READERS = 2 * DOWNLOADS_MAX
#: The size of LMDB's reader table: a header, and a cache line for each reader.
TABLE_BYTES = 4096 + 64 * READERS


@contextmanager
def readers_in_memory(directory: Path) -> Iterator[Path]:
    """Yield an alias of `directory` whose lock file is in memory, for opening LMDB.

    Where there is no MEMORY folder, it yields `directory` itself.
    """
    with ExitStack() as stack:
        try:
            alias = Path(stack.enter_context(TemporaryDirectory(prefix="pykvd-", dir=MEMORY)))
            # Write all bytes of the lock file: a sparse file would raise SIGBUS once the memory
            # file system is full.
            (alias / "lock.mdb").write_bytes(bytes(TABLE_BYTES))
            file = Path(os.fspath(directory), "data.mdb").absolute()
            os.close(os.open(file, os.O_RDWR | os.O_CREAT, 0o644))
            (alias / "data.mdb").symlink_to(file)
        except OSError:
            alias = directory
        yield alias
