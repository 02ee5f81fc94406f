"""A program on a pseudo-terminal of a given size, and the lines that it has shown there."""

import os
import pty
import re
import subprocess
import sys
import termios
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread

from tests.harness.forked import Forked
from tests.harness.wait import wait_until

#: Shells find the programs of this Python on it.
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


class Screen:
    """Collects what a process writes to its terminal."""

    def __init__(self, process: Forked | subprocess.Popen, master: int) -> None:
        self.process = process
        self._master = master
        self._written = b""
        self.reader = Thread(target=self._read)
        self.reader.start()

    def _read(self) -> None:
        with suppress(OSError):  # Linux's way to say that the other end is closed
            while piece := os.read(self._master, 65536):
                self._written += piece

    @property
    def text(self) -> str:
        """Everything so far, without styles."""
        return re.sub(r"\x1b\[[\d;]*m|\r", "", self._written.decode(errors="replace"))

    def until(self, text: str) -> str:
        """Wait for a text; returns everything so far."""
        wait_until(lambda: text in self.text or not self.reader.is_alive(), repr(text))
        assert text in self.text, self.text
        return self.text

    def ended(self, status: int = 0) -> str:
        """Wait until the process has ended with this status; returns everything."""
        assert self.process.wait(60) == status, self.text
        self.reader.join()
        return self.text


@contextmanager
def on_screen(
    words: Sequence[str],
    environ: Mapping[str, str] = {},
    *,
    cwd: Path | None = None,
    columns: int = 80,
    stdin: int | None = None,
) -> Iterator[Screen]:
    """Run a command on a terminal, and end it afterwards; `stdin` replaces the keyboard."""
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (24, columns))
    settings = {
        "stdin": slave if stdin is None else stdin,
        "stdout": slave,
        "stderr": slave,
        "cwd": cwd,
        "env": {**os.environ, "PATH": PATH, "TERM": "xterm", "COLUMNS": str(columns), **environ},
    }
    if words[0] in {"pykvd", "pykvctl"}:
        process = Forked(words[0], words[1:], **settings)
    else:
        process = subprocess.Popen(words, **settings)
    os.close(slave)
    screen = Screen(process, master)
    try:
        yield screen
    finally:
        process.terminate()
        process.wait(60)
        screen.reader.join()
        os.close(master)
    assert "Traceback" not in screen.text


def shown(words: Sequence[str], status: int = 0, **settings) -> str:
    """What a command that ends by itself shows on a terminal."""
    with on_screen(words, **settings) as screen:
        return screen.ended(status)
