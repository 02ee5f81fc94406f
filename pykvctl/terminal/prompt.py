"""Reads lines and passwords from standard input."""

import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from pykvctl.terminal.interrupts import LOOK_UP_S, interruptible
from pykvctl.terminal.streams import Streams

if sys.platform == "win32":
    from pykvctl.terminal.windows import without_echo
else:
    import termios

    @contextmanager
    def without_echo(terminal: int) -> Iterator[None]:
        """Hide what is typed inside the block."""
        before = termios.tcgetattr(terminal)
        silent = list(before)
        silent[3] &= ~termios.ECHO
        try:
            termios.tcsetattr(terminal, termios.TCSAFLUSH, silent)
            yield
        finally:
            termios.tcsetattr(terminal, termios.TCSADRAIN, before)


def read_line(streams: Streams) -> str:
    """The next line of standard input with all its blanks."""
    return streams.stdin.readline().rstrip(b"\r\n").decode("utf-8", "surrogateescape")


def read_password(streams: Streams, prompt: str) -> str:
    """Ask on standard output and read a line, unseen if standard input is a terminal."""
    at_terminal = streams.stdin.isatty()
    can_select = at_terminal and sys.platform != "win32"
    # Input before the echo is off is dropped, so the prompt comes afterwards.
    with _silenced(streams.stdin.fileno()) if at_terminal else nullcontext():
        streams.write(prompt.encode("utf-8", "surrogateescape"))
        try:
            # A blocking read would miss a Ctrl-C that came just before it.
            while can_select and not select.select([streams.stdin], [], [], LOOK_UP_S)[0]:
                pass
            return read_line(streams)
        finally:
            streams.write(b"\n")


@contextmanager
def _silenced(terminal: int) -> Iterator[None]:
    """Turn off echo inside the block; Ctrl-C restores it before it ends the command."""
    with interruptible(), without_echo(terminal):
        yield
