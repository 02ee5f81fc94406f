"""Runs the programs that users name on the command line."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from pykvctl.terminal.interrupts import signals_named, take_early
from pykvctl.terminal.platforms import end_without_signals, find_program, is_in_foreground
from pykvd.common.gotext.quoting import quote

#: Go names the signals up to SIGTERM as the C library does, in lower case, and numbers the others.
LAST_NAMED = signal.SIGTERM
#: Seconds that a child program gets to exit after SIGTERM, before it gets SIGKILL.
GRACE_S = 5.0
POLL_S = 0.02
_FROM_KEYS = signals_named("SIGINT", "SIGQUIT")


def _as_first_process() -> int:
    """Return a signal to pass on if pykvctl is a container's first process, which gets them all."""
    return take_early() if os.getpid() == 1 else 0


def run_program(
    program: list[str],
    environ: Mapping[str, str],
    must_end: Callable[[], bool] | None = None,
    *,
    stdin: BinaryIO | int | None = subprocess.DEVNULL,
    next_signal: Callable[[], int] = _as_first_process,
    is_shielded: bool = False,
) -> tuple[int, str]:
    """Run a command; returns its exit status, and why it failed as in etcdctl.

    The status is minus the signal for a command that one has killed, and 1 for a command that
    cannot be started.

    Args:
        program: the command's words.
        environ: its variables.
        must_end: polled while the command runs; once true, it and its descendants are terminated.
        stdin: its standard input, as for `subprocess`.
        next_signal: polled together with `must_end`; returns a signal to pass on, or 0.
        is_shielded: whether to keep Ctrl-C from the command, so that `must_end` alone decides.

    """
    words = [find_program(program[0]), *program[1:]]
    own_session = is_shielded and is_in_foreground()
    try:
        # The program inherits the descriptors that the shell gave pykvctl, as for `<(...)`. Those
        # that Python has opened are closed at the exec.
        with subprocess.Popen(
            words, stdin=stdin, env=environ, close_fds=False, start_new_session=own_session
        ) as process:
            if must_end:
                _supervise(process, must_end, next_signal)
            status = process.wait()
    except FileNotFoundError:
        return 1, f"exec: {quote(program[0])}: executable file not found in $PATH"
    except OSError as error:
        return 1, f"fork/exec {program[0]}: {(error.strerror or str(error)).lower()}"
    if status < 0:
        return status, f"signal: {_signal_name(-status)}"
    return status, f"exit status {status}" if status else ""


def _supervise(
    process: "subprocess.Popen[bytes]", must_end: Callable[[], bool], next_signal: Callable[[], int]
) -> None:
    while process.poll() is None:
        if must_end():
            _terminate(process)
        elif not (number := next_signal()):
            time.sleep(POLL_S)
        # A terminal has sent the signals of its keys to the command too.
        elif not (number in _FROM_KEYS and is_in_foreground()):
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
