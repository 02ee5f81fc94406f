"""The Python of pykvd's own processes: its command line and its garbage collector."""

import sys
from pathlib import Path

#: The store has millions of long-lived objects without cycles; a full collection would visit them
#: all in the middle of a request. One of the middle generation visits 200 000 at most.
GC_THRESHOLDS = (50_000, 2, 5000)


def module_command(module: str, *arguments: str) -> list[str]:
    """Return `python -m`, without imports from the current directory unless pykvd is there."""
    here = Path(__file__).absolute().parents[2]
    safe = () if here.is_dir() and here.samefile(".") else ("-P",)
    quiet = "-Wignore::RuntimeWarning:google_crc32c"  # the parent has warned of its fallback
    return [sys.executable, *safe, quiet, "-m", module, *arguments]
