"""Stops a process with SIGSTOP. The signal only asks: its threads go on until one has seen it."""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.harness.wait import wait_until

#: States in /proc of a thread that is stopped, stopped under a tracer, or dead (proc_pid_stat(5)).
_STILL = frozenset("TtZX")


def freeze(pid: int) -> None:
    """Return when no thread of the process runs; its connections stay open."""
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: _STILL.issuperset(_states(pid)), f"all threads of {pid} to stop")


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    """`freeze` for a block."""
    try:
        freeze(pid)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def _states(pid: int) -> Iterator[str]:
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
            yield stat.read_text().rpartition(")")[2].split()[0]
