"""Turns the kernel's read-ahead on for a store's memory map while the whole file is read.

LMDB has one setting for the life of a map. Without read-ahead a scan of a file that is not cached
takes a page fault and a disk read for every 4 kB, which is 50 times slower. With it, a single
lookup reads hundreds of kilobytes. So it is off, except during scans.
"""

import mmap
import os
from contextlib import suppress
from functools import cache
from pathlib import Path
from threading import Lock
from types import ModuleType
from typing import Any

from pykvd.common.optional import remedy, warn_once

#: Read-ahead is only switched for a file of at least this size; a smaller file is read quickly
#: either way.
LARGE_BYTES = 16 << 20


class ReadAhead:
    """A context manager that turns read-ahead on while a mapped file is scanned.

    Scans may overlap, on any thread.
    """

    def __init__(self, file: Path) -> None:
        #: The data file's path; `Environment` updates it when the file is renamed.
        self.file = file
        self._scans = 0
        self._lock = Lock()

    def __enter__(self) -> None:
        self.count(1)

    def __exit__(self, *_: object) -> None:
        self.count(-1)

    def count(self, scans: int) -> None:
        """Change the number of running scans by `scans`, and set the read-ahead to match.

        Pass 0 after the file was mapped anew.
        """
        with self._lock:
            self._scans += scans
            self._advise_if_large(mmap.MADV_NORMAL if self._scans else mmap.MADV_RANDOM)

    def release_pages(self) -> None:
        """Take the pages that were read out of the process's memory; the kernel may cache them."""
        self._advise_if_large(mmap.MADV_DONTNEED)

    def _advise_if_large(self, advice: int) -> None:
        # It is only advice, so ignore a missing /proc or a removed file.
        with suppress(OSError):
            if self.file.stat().st_size >= LARGE_BYTES:
                _advise(self.file, advice)


# Load the C library only once, because each CDLL object is a reference cycle.
@cache
def _madvise(ctypes: ModuleType) -> Any:
    call = ctypes.CDLL(None).madvise
    call.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
    return call


def _advise(file: Path, advice: int) -> None:
    """Call madvise(2) for the map of a file, whose address py-lmdb does not expose."""
    try:
        # Import ctypes only here, because only large stores need it.
        import ctypes  # noqa: PLC0415
    except ImportError as error:
        warn_once("scans of a store that is not in memory are slow", remedy(error))
        return
    # Use `realpath` to get the file's name as /proc/self/maps shows it. `resolve` would return a
    # pinned path again, the alias by which the member keeps reaching a file after a rename.
    name = b" " + os.fsencode(os.path.realpath(file))
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        if line.endswith(name):
            start, end = (int(each, 16) for each in line.split()[0].split(b"-"))
            _madvise(ctypes)(start, end - start, advice)
