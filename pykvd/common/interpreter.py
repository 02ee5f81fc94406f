"""The Python of pykvd's own processes: its command line and its garbage collector."""

import os
import sys
from pathlib import Path

#: The garbage collector's thresholds, which make full collections rare. The store has millions of
#: long-lived objects without cycles, and a full collection would visit them all in the middle of a
#: request. A collection of the middle generation visits 200 000 at most.
GC_THRESHOLDS = (50_000, 2, 5000)


class NoPythonError(OSError):
    """`sys.executable` is another program, such as uWSGI or a frozen application."""


def python_executable() -> str:
    """`sys.executable`, if it is a Python; raises NoPythonError.

    The name decides, because another program could take our arguments for anything.
    """
    path = sys.executable or ""
    names = (os.path.basename(each).lower() for each in (path, path and os.path.realpath(path)))
    if getattr(sys, "frozen", False) or not any("python" in name for name in names):
        raise NoPythonError(f"sys.executable is {path!r}, which is no Python")
    return path


def module_command(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs a module with `python -m`. Raises NoPythonError.

    The child imports nothing from the current directory, unless pykvd itself is there.
    """
    here = Path(__file__).absolute().parents[2]
    safe = () if here.is_dir() and here.samefile(".") else ("-P",)
    # Silence google_crc32c's warning about its pure-Python fallback, which the parent process has
    # already shown.
    quiet = "-Wignore::RuntimeWarning:google_crc32c"
    return [python_executable(), *safe, quiet, "-m", module, *arguments]
