"""Runs the programs that users name on the command line."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pykvctl.terminal.interrupts import take_early
from pykvctl.terminal.platforms import end_without_signals, find_program
from pykvd.common.gotext.quoting import quote

#: Go names the signals up to SIGTERM as the C library does, in lower case, and numbers the others.
LAST_NAMED = signal.SIGTERM
#: Seconds that a child program gets to exit after SIGTERM, before it gets SIGKILL.
GRACE_S = 5.0
POLL_S = 0.02


def run_program(
    program: list[str], environ: Mapping[str, str], stop: threading.Event | None = None
) -> tuple[int, str]:
    """Run a command without input; returns its exit status, and why it failed as in etcdctl.

    The status is -1 for a command killed by a signal, 1 for one that cannot be started. Once `stop`
    is set, the command and its descendants are terminated.
    """
    words = [find_program(program[0]), *program[1:]]
    try:
        # The program inherits the descriptors that the shell gave pykvctl, as for `<(...)`. Those
        # that Python has opened are closed at the exec.
        with subprocess.Popen(
            words, stdin=subprocess.DEVNULL, env=environ, close_fds=False
        ) as process:
            status = _wait(process, stop)
    except FileNotFoundError:
        return 1, f"exec: {quote(program[0])}: executable file not found in $PATH"
    except OSError as error:
        return 1, f"fork/exec {program[0]}: {(error.strerror or str(error)).lower()}"
    if status < 0:
        return -1, f"signal: {_signal_name(-status)}"
    return status, f"exit status {status}" if status else ""


def _wait(process: "subprocess.Popen[bytes]", stop: threading.Event | None) -> int:
    while stop is not None and process.poll() is None:
        if stop.wait(POLL_S):
            _terminate(process)
        elif os.getpid() == 1 and (number := take_early()):
            _forward(process, number)
    return process.wait()


def _forward(process: "subprocess.Popen[bytes]", number: int) -> None:
    """Forward a signal to the child when pykvctl is a container's first process.

    Only that process gets the container's signals, but a terminal's Ctrl-C reaches the child too.
    """
    if number != signal.SIGINT or not os.isatty(0):
        process.send_signal(number)


def _terminate(process: "subprocess.Popen[bytes]") -> None:
    """End a child process and all its descendants, by SIGTERM and then SIGKILL.

    They are signalled one by one: a process group of its own would take the command off the
    terminal.
    """
    if end_without_signals(process):
        return
    family = _family([process.pid])
    _signal(family, signal.SIGTERM)
    deadline = time.monotonic() + GRACE_S
    while family and time.monotonic() < deadline:
        time.sleep(POLL_S)
        others = [pid for pid in family if pid != process.pid]
        family = _family([process.pid, *others] if process.poll() is None else others)
    _signal(family, signal.SIGKILL)
    process.kill()
    process.wait()


def _signal(pids: list[int], number: int) -> None:
    for pid in pids:
        # The kill fails if the process has ended, or runs as another user.
        with suppress(OSError):
            os.kill(pid, number)


def _family(roots: list[int]) -> list[int]:
    """Return the IDs of the given processes that still run, and of their descendants.

    Parents come first: a shell whose child ends before it would run its next command.
    """
    parents = _parents()
    if not parents:
        return roots
    found = dict.fromkeys(pid for pid in roots if pid in parents)
    while more := [pid for pid, parent in parents.items() if parent in found and pid not in found]:
        found |= dict.fromkeys(more)
    return list(found)


def _parents() -> dict[int, int]:
    """The parent of each running process, from /proc or else from ps; empty without both."""
    rows = []
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            state, parent = (path / "stat").read_bytes().rpartition(b")")[2].split()[:2]
            rows.append([path.name.encode(), parent, state])
    if not rows:
        with suppress(OSError):
            words = ["ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat="]
            listed = subprocess.run(words, capture_output=True, check=False).stdout
            rows = [line.split() for line in listed.splitlines()]
    return {int(pid): int(parent) for pid, parent, state in rows if not state.startswith(b"Z")}


def _signal_name(number: int) -> str:
    name = signal.strsignal(number) if number <= LAST_NAMED else None
    return name.lower() if name else f"signal {number}"
