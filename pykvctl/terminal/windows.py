"""Windows' console, pipes and processes. Import it only there."""

import ctypes
import msvcrt
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from ctypes import wintypes
from typing import BinaryIO

assert sys.platform == "win32"  # for type checkers, which skip the rest elsewhere

_ENABLE_ECHO_INPUT = 0x4
_READ_S = 0.1
_kernel = ctypes.WinDLL("kernel32")


def _handle(descriptor: int) -> wintypes.HANDLE:
    return wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))


@contextmanager
def without_echo(terminal: int) -> Iterator[None]:
    """Hide what is typed inside the block. `NUL` counts as a terminal too, and has no mode."""
    before = wintypes.DWORD()
    _kernel.GetConsoleMode(_handle(terminal), ctypes.byref(before))
    try:
        _kernel.SetConsoleMode(_handle(terminal), before.value & ~_ENABLE_ECHO_INPUT)
        yield
    finally:
        _kernel.SetConsoleMode(_handle(terminal), before)


def available(stream: BinaryIO) -> bytes:
    """The lines that a file or a pipe has now, without waiting for its writer to end."""
    # Before Python 3.12 a pipe cannot be read without blocking, so a thread tries it.
    found: list[bytes] = []
    reader = threading.Thread(target=lambda: found.extend(stream), daemon=True)
    reader.start()
    reader.join(_READ_S)
    return b"".join(found)


def end_tree(pid: int) -> None:
    """End a process and its descendants at once: Windows has no SIGTERM."""
    with suppress(OSError):
        subprocess.run(["taskkill", "/T", "/F", "/PID", str(pid)], capture_output=True, check=False)
