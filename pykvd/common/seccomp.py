"""Avoids optional system calls under a filter such as systemd's, which kills instead of failing."""

import os
import signal
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import BinaryIO

from pykvd.common.interpreter import NoPythonError, python_executable

#: The flags `MFD_CLOEXEC | MFD_ALLOW_SEALING` of memfd_create(2).
_CLOEXEC_AND_SEALABLE = 3
#: A script that tests whether `io_uring_setup` kills the process. It first calls
#: `prctl(PR_SET_DUMPABLE, 0)`, so that no core is dumped.
_TRY_IO_URING = "import ctypes; c = ctypes.CDLL(None); c.prctl(4, 0); c.syscall(425, 0, 0)"


def is_unfiltered() -> bool:
    """Whether this is Linux, and the process is known to have no seccomp filter."""
    with suppress(OSError):
        return b"Seccomp:\t2" not in Path("/proc/self/status").read_bytes()
    return False


@cache
def is_io_uring_fatal() -> bool:
    """Whether a systemd unit's seccomp filter would kill this process for using io_uring.

    The filters of containers only refuse the call.
    """
    if "INVOCATION_ID" not in os.environ or is_unfiltered():
        return False
    import subprocess  # noqa: PLC0415 - slow to import

    try:
        command = python_executable(), "-I", "-S", "-c", _TRY_IO_URING
        done = subprocess.run(command, capture_output=True, check=False, timeout=10)
    except NoPythonError:
        # Without a Python to test io_uring in, assume the worst: a slower event loop is better than
        # being killed.
        return True
    except (OSError, subprocess.SubprocessError):
        return False
    return done.returncode == -signal.SIGSYS


def memory_file(name: str) -> BinaryIO:
    """An empty file in memory that has no path. Raises OSError."""
    if hasattr(os, "memfd_create") and is_unfiltered():
        return open(os.memfd_create(name, _CLOEXEC_AND_SEALABLE), "wb")
    from tempfile import TemporaryFile  # noqa: PLC0415 - slow to import

    return TemporaryFile("wb", prefix=name, dir="/dev/shm")
