"""Runs the commands that serve until a signal, each in a folder of the test."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import uuid4

import psutil

import pykvd
from tests.harness import Forked, wait_until


class Site:
    """A folder, and a namespace of some servers. `db` is a client inside that namespace."""

    def __init__(self, folder: Path, endpoints: str) -> None:
        self.folder = folder
        self.namespace = f"/{uuid4().hex}/"
        self.url = f"pykvd://{endpoints}?timeout=60&namespace={self.namespace}"
        self.db = pykvd.connect(self.url)
        self._started: list[Forked | subprocess.Popen[bytes]] = []

    def start(self, *words: str, stdin: int = subprocess.DEVNULL) -> Forked:
        """Start pykvctl; all that it prints goes to the file `log`."""
        with (self.folder / "log").open("ab") as log:
            streams = {"stdin": stdin, "stdout": log.fileno(), "stderr": log.fileno()}
            process = Forked("pykvctl", [f"--url={self.url}", *words], cwd=self.folder, **streams)
        self._started.append(process)
        return process

    @contextmanager
    def on_terminal(self, *words: str) -> Iterator[tuple["subprocess.Popen[bytes]", int]]:
        """Start pykvctl as a terminal's foreground job; also yields the descriptor for typing."""
        keyboard, terminal = os.openpty()
        # The leader of a session gets the first terminal that it opens as its own.
        opening = ["sh", "-c", 'exec "$@" <>"$0" >>log 2>&1', os.ttyname(terminal)]
        command = [*opening, sys.executable, "-m", "pykvctl", f"--url={self.url}", *words]
        try:
            self._started.append(subprocess.Popen(command, cwd=self.folder, start_new_session=True))
            yield self._started[-1], keyboard
        finally:
            os.close(keyboard)
            os.close(terminal)

    def lines(self, name: str) -> list[str]:
        """The whole lines of a file, which need not exist yet."""
        file = self.folder / name
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def wait_for(self, name: str, count: int = 1) -> list[str]:
        """The lines of a file, once it has so many."""
        wait_until(lambda: len(self.lines(name)) >= count, f"{count} lines in {name}", pause=0.02)
        return self.lines(name)

    def wait_for_log(self, text: str, count: int = 1) -> None:
        wait_until(lambda: "\n".join(self.lines("log")).count(text) >= count, text, pause=0.02)

    def close(self) -> None:
        """Kill what still runs, with its descendants."""
        for process in self._started:
            if process.poll() is None:
                with suppress(psutil.NoSuchProcess):
                    family = psutil.Process(process.pid).children(recursive=True)
                    process.kill()
                    for each in family:
                        with suppress(psutil.NoSuchProcess):
                            each.kill()
                process.wait()
        self.db.close()
        print(*self.lines("log"), sep="\n")
        assert "Traceback" not in "".join(self.lines("log"))


@contextmanager
def site_at(folder: Path, endpoints: str) -> Iterator[Site]:
    site = Site(folder, endpoints)
    try:
        yield site
    finally:
        site.close()


def has_ended(pid: str) -> bool:
    try:
        return psutil.Process(int(pid)).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def until_file(name: str) -> str:
    """A line of shell that waits for a file."""
    return f"until [ -e {name} ]; do sleep .05; done"
