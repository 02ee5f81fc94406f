"""What the commands do differently on Windows: the console, pipes, signals and processes."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, BinaryIO

from pykvctl.terminal.interrupts import SIGNAL_POLL_S

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable, Iterator

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes
else:
    import fcntl
    import termios

#: The keystrokes that end the input on a terminal, for use in hints.
END_OF_INPUT = "Ctrl-Z and Enter" if sys.platform == "win32" else "Ctrl-D"
_ENABLE_ECHO_INPUT = 0x4
_READ_S = 0.1


@contextmanager
def without_echo(terminal: int) -> Iterator[None]:
    """Hide what is typed inside the block."""
    # On Windows `NUL` counts as a terminal too but has no console mode, so failures of these calls
    # are ignored.
    if sys.platform == "win32":
        kernel = ctypes.WinDLL("kernel32")
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(terminal))
        mode = wintypes.DWORD()
        kernel.GetConsoleMode(handle, ctypes.byref(mode))
        try:
            kernel.SetConsoleMode(handle, mode.value & ~_ENABLE_ECHO_INPUT)
            yield
        finally:
            kernel.SetConsoleMode(handle, mode)
    else:
        before = termios.tcgetattr(terminal)
        silent = list(before)
        silent[3] &= ~termios.ECHO
        try:
            termios.tcsetattr(terminal, termios.TCSAFLUSH, silent)
            yield
        finally:
            termios.tcsetattr(terminal, termios.TCSADRAIN, before)


def is_taken(terminal: int) -> bool:
    """Whether the terminal is in use by another foreground job, a pager or a password prompt."""
    if sys.platform != "win32":
        with suppress(OSError, termios.error):
            has_echo = termios.tcgetattr(terminal)[3] & termios.ECHO
            return not has_echo or os.tcgetpgrp(terminal) != os.getpgrp()
    return False


def is_in_foreground() -> bool:
    """Whether Ctrl-C on a terminal would reach this process, and the children in its group."""
    if sys.platform == "win32":
        return True
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False


def wait_for_line(terminal: BinaryIO) -> None:
    """Wait until a line is typed: a blocking read would miss a Ctrl-C that came just before it."""
    # Skip the wait on Windows, where `select` works only on sockets.
    if sys.platform != "win32":
        while not select.select([terminal], [], [], SIGNAL_POLL_S)[0]:
            pass


def available(stream: BinaryIO) -> bytes:
    """Read the bytes that a file or pipe has now, without waiting for the end of the input."""
    if sys.platform == "win32":
        # On Windows before Python 3.12 a pipe cannot be read without blocking, so a thread reads
        # it.
        found: list[bytes] = []
        reader = threading.Thread(target=lambda: found.extend(stream), daemon=True)
        reader.start()
        reader.join(_READ_S)
        return b"".join(found)
    if stream.seekable():
        return stream.read()
    blocking = os.get_blocking(stream.fileno())
    os.set_blocking(stream.fileno(), False)
    try:
        return stream.read(1 << 16) or b""
    finally:
        os.set_blocking(stream.fileno(), blocking)


def enlarge_pipe(stream: BinaryIO) -> None:
    """Double the capacity of a pipe where possible, so that a short write need not wait."""
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(stream, fcntl.F_SETPIPE_SZ, 2 * fcntl.fcntl(stream, fcntl.F_GETPIPE_SZ))


def find_program(name: str) -> str:
    """Find a command's program file, trying PATHEXT on Windows, which itself tries only `.exe`."""
    if sys.platform != "win32":
        return name
    endings = os.environ.get("PATHEXT", ".COM;.EXE;.BAT;.CMD").split(";")
    names = [name] if os.path.splitext(name)[1] else []
    names += [name + each for each in endings if each]
    folders = [""] if os.path.dirname(name) else filter(None, os.get_exec_path())
    files = (os.path.join(folder.strip('"'), each) for folder in folders for each in names)
    return next(map(os.path.normpath, filter(os.path.isfile, files)), name)


def own_status(status: int) -> int:
    """Convert a child's exit status to the argument for `os._exit`; Windows has 32 bits."""
    if sys.platform == "win32":
        return ctypes.c_int32(status).value
    return status % 256


def end_without_signals(process: subprocess.Popen[bytes]) -> bool:
    """End a process and its descendants where there is no SIGTERM; returns False elsewhere."""
    if sys.platform != "win32":
        return False
    with suppress(OSError):
        words = ["taskkill", "/T", "/F", "/PID", str(process.pid)]
        subprocess.run(words, capture_output=True, check=False)
    process.kill()
    return True


def on_signal(loop: AbstractEventLoop, number: int, handler: Callable[[], None]) -> None:
    """Have the loop call `handler` at a signal."""
    if sys.platform == "win32":
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(handler))
    else:
        loop.add_signal_handler(number, handler)


def fastest_loop() -> Callable[[], AbstractEventLoop] | None:
    """A `loop_factory` for `asyncio.Runner`. Raises ImportError."""
    if sys.platform == "win32":
        return None
    import uvloop  # noqa: PLC0415 - only `pykvctl check` needs it

    return uvloop.new_event_loop


def raise_signal(number: int) -> None:
    """Send this process a signal, except on Windows, where it would then exit with 3."""
    if sys.platform != "win32":
        signal.raise_signal(number)
