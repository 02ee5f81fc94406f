"""The command line of a subprocess that runs one of pykvd's modules."""

import sys
from pathlib import Path


def module_command(module: str, *arguments: str) -> list[str]:
    """Return `python -m`, without imports from the current directory unless pykvd is there."""
    here = Path(__file__).absolute().parents[2]
    safe = () if here.is_dir() and here.samefile(".") else ("-P",)
    quiet = "-Wignore::RuntimeWarning:google_crc32c"  # the parent has warned of its fallback
    return [sys.executable, *safe, quiet, "-m", module, *arguments]
