"""`python -m benchmarks.sampled FLAGS`: pykvd, noting where its event loop spends CPU time.

A timer on the CPU clock of the loop's thread interrupts it. Each sample is a line in the file
`samples` beside the data directory: the monotonic time, then the stack from the inside out, as
`module:function`. Threads are named in the file `threads`.
"""

import ctypes
import dis
import os
import signal
import sys
import threading
import time
from pathlib import Path
from types import FrameType

from pykvd import cli

_INTERVAL_NS = 1_000_000
_DEPTH = 12
#: The instruction that begins a function.
_RESUME = dis.opmap["RESUME"]


class _Sampler:
    def __init__(self, directory: Path) -> None:
        self._samples = os.open(directory / "samples", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._threads = directory / "threads"
        self._names: list[str] = []

    def sample(self, _signal: int, frame: FrameType | None) -> None:
        # Handlers run between instructions: at a function's first, the time was its caller's.
        if frame and frame.f_code.co_code[frame.f_lasti] == _RESUME:
            frame = frame.f_back
        line = [str(time.monotonic())]
        while frame and len(line) <= _DEPTH:
            line.append(f"{frame.f_globals['__name__']}:{frame.f_code.co_name}")
            frame = frame.f_back
        os.write(self._samples, " ".join(line).encode() + b"\n")
        names = [f"{one.native_id} {one.name}\n" for one in threading.enumerate() if one.native_id]
        if names != self._names:
            self._names = names
            new = self._threads.with_suffix(".new")
            new.write_text("".join(names))
            new.replace(self._threads)


def _start_timer() -> None:
    """Have SIGALRM sent by the CPU time of this thread (timer_create(2))."""
    libc, timer = ctypes.CDLL(None, use_errno=True), ctypes.c_void_p()
    times = (ctypes.c_long * 4)(0, _INTERVAL_NS, 0, _INTERVAL_NS)
    failed = libc.timer_create(time.CLOCK_THREAD_CPUTIME_ID, None, ctypes.byref(timer))
    if failed or libc.timer_settime(timer, 0, times, None):
        raise OSError(ctypes.get_errno(), "cannot start a CPU timer")


def main() -> int:
    """Run the server; returns its exit status."""
    (data,) = (each.partition("=")[2] for each in sys.argv if each.startswith("--data-dir="))
    signal.signal(signal.SIGALRM, _Sampler(Path(data).parent).sample)
    _start_timer()
    try:
        return cli.main()
    finally:
        signal.signal(signal.SIGALRM, signal.SIG_IGN)


if __name__ == "__main__":
    sys.exit(main())
