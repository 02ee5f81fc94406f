"""Server processes of either kind on loopback ports of their own.

Both kinds take etcd's flags and write JSON log lines to stderr, so that one class starts, watches
and ends them. Data lives in memory-backed storage where there is some: these tests are about
answers, and a sync to a shared disk is their slowest part.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

from tests.harness import stray
from tests.harness.forked import Forked
from tests.harness.member_files import unlisted
from tests.harness.ports import free_port
from tests.harness.wait import wait_until

SHARED_MEMORY = Path("/dev/shm")
START_TIMEOUT = 60.0
STOP_TIMEOUT = 30.0
_SLOWNESS = re.compile(
    "apply request took too long|request stats|read index took too long"
    r"|one step held the event loop too long|slow disk: |the write to the \w+ has finished"
)


class ServerError(RuntimeError):
    """A server process that did not become ready; the text ends with its log."""


@dataclass(frozen=True)
class Kind:
    """How to start one implementation: its command, own flags and the log message of readiness."""

    name: str
    command: tuple[str, ...]
    flags: tuple[str, ...]
    ready: str

    def installed(self) -> bool:
        """Whether the program exists on this machine."""
        return shutil.which(self.command[0]) is not None


#: `PYKVD_TEST_FLAGS` has flags for every pykvd that tests start, such as `--workers=2`.
PYKVD = Kind(
    "pykvd",
    (sys.executable, "-m", "pykvd"),
    tuple(os.environ.get("PYKVD_TEST_FLAGS", "").split()),
    "ready to serve client requests",
)
#: 3.4 writes its old log format unless told, and has no "ready" message in the new one.
#: With the usual cost of passwords a login can time out on a busy machine.
ETCD = Kind(
    "etcd", ("/usr/bin/etcd",), ("--logger=zap", "--bcrypt-cost=4"), "serving client traffic"
)


@cache
def newest_etcd() -> tuple[tuple[int, ...], Kind]:
    """The version, () for none, and the kind of the newest etcd.

    It is looked for at `PYKVD_TEST_ETCD`, on the PATH, and where Debian has it.
    """
    places = (os.environ.get("PYKVD_TEST_ETCD"), shutil.which("etcd"), ETCD.command[0])
    version, place = max((_version_of(place), place) for place in places if place)
    return version, replace(ETCD, command=(place,))


def _version_of(program: str) -> tuple[int, ...]:
    """What `etcd --version` says; () where there is no such program."""
    try:
        told = subprocess.run([program, "--version"], capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return ()
    found = re.search(r"etcd Version: (\d+)\.(\d+)\.(\d+)", told.stdout)
    return tuple(map(int, found.groups())) if found else ()


KINDS = {kind.name: kind for kind in (PYKVD, ETCD)}


def kind_from_environment(variable: str, default: Kind) -> Kind:
    """The kind that an environment variable names (`pykvd`, `etcd`), else `default`."""
    return KINDS[os.environ.get(variable, default.name)]


def is_about_slowness(message: str) -> bool:
    """Whether a message only says that something took long."""
    return bool(_SLOWNESS.match(message))


def log_lines(text: str, *, slowness: bool = False) -> list[dict[str, Any]]:
    """The JSON objects of a log; only with `slowness` those that a busy machine can add."""
    lines = []
    for line in text.splitlines():
        with contextlib.suppress(ValueError):
            lines.append(json.loads(line))
    lines = [line for line in lines if isinstance(line, dict)]
    return [line for line in lines if slowness or not is_about_slowness(line.get("msg", ""))]


class Server:
    """One single-node process. Made by `running`; `stop` and `kill` may be followed by `start`."""

    def __init__(self, kind: Kind, home: Path, flags: Sequence[str] = ()) -> None:
        self.kind = kind
        self.home = home
        self.flags = tuple(flags)
        self.data = home / "data"
        self.log_path = home / "stderr.log"
        self.client_port = free_port()
        self.peer_port = free_port()
        self.process: subprocess.Popen[bytes] | Forked | None = None
        self._log_start = 0
        self._unchecked = False
        #: The directory of the last start; a test may point `data` elsewhere before the end.
        self._used_data = self.data
        self._foreign_files: set[str] = set()

    @property
    def endpoint(self) -> str:
        """`host:port` of the client listener."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def url(self) -> str:
        """The client listener as a URL."""
        return f"http://{self.endpoint}"

    @property
    def pid(self) -> int:
        """Process id; only while running."""
        assert self.process is not None
        return self.process.pid

    def start(self) -> None:
        """Start on the data there is and wait until it serves clients."""
        self.spawn()
        self.wait_ready()

    def spawn(self) -> None:
        """Start without waiting for anything."""
        self._check_output()
        # What a release wrote cannot be mended, and etcd's output is not ours to judge.
        self._unchecked = self.kind.name == PYKVD.name
        self._used_data = self.data
        self._foreign_files = unlisted(self.data)
        self._log_start = self.log_path.stat().st_size if self.log_path.exists() else 0
        command = [*self.kind.command, *self._addresses(), *self.kind.flags, *self.flags]
        with self.log_path.open("ab") as log:
            if self.kind.command == PYKVD.command:
                flags = command[len(PYKVD.command) :]
                self.process = Forked("pykvd", flags, stdout=log.fileno(), stderr=log.fileno())
            else:
                self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def wait_ready(self) -> None:
        """Wait until it serves clients; ServerError with its log if it ends instead."""
        try:
            wait_until(self._settled, f"{self.kind.name} to be ready", START_TIMEOUT, pause=0.03)
        except AssertionError as error:
            self.kill()
            raise ServerError(f"{error}\n{self.log_text()}") from error
        if not self._ready():
            self.kill()
            raise ServerError(f"{self.kind.name} ended before it was ready\n{self.log_text()}")

    def terminate(self) -> None:
        """Send SIGTERM and return at once."""
        assert self.process is not None
        self.process.terminate()

    def stop(self) -> int:
        """SIGTERM and wait; the exit status (negative: ended by that signal)."""
        return self._end(signal.SIGTERM)

    def kill(self) -> int:
        """SIGKILL and wait; the exit status."""
        return self._end(signal.SIGKILL)

    def log_text(self) -> str:
        """Everything the current (or last) process wrote to stderr."""
        if not self.log_path.exists():
            return ""
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")

    def log(self, *, slowness: bool = False) -> list[dict[str, Any]]:
        """The `log_lines` of `log_text`."""
        return log_lines(self.log_text(), slowness=slowness)

    def _addresses(self) -> list[str]:
        """The flags that say where its data are, and where it listens."""
        peer = f"http://127.0.0.1:{self.peer_port}"
        return [
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        ]

    def _ready(self) -> bool:
        return self.kind.ready in self.log_text()

    def _settled(self) -> bool:
        assert self.process is not None
        return self._ready() or self.process.poll() is not None

    def _end(self, number: signal.Signals) -> int:
        if self.process is None:
            self._check_output()
            return 0
        if self.process.poll() is None:
            self.process.send_signal(number)
        try:
            status = self.process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            self.process.kill()
            status = self.process.wait()
        self.process = None
        self._check_output()
        return status

    def _check_output(self) -> None:
        if self._unchecked:
            self._unchecked = False
            stray.check_output(self.log_text())
            self._check_files()

    def _check_files(self) -> None:
        """Note the unlisted files that have appeared since the start, unless a flag names them."""
        flags = " ".join(map(str, self.flags))
        for name in sorted(unlisted(self._used_data) - self._foreign_files):
            if name not in flags:
                stray.found.append(f"the file {name}, which common/files/layout.py does not list")


class SecureServer(Server):
    """One process that serves clients over TLS."""

    @property
    def url(self) -> str:
        """The client listener as a URL."""
        return f"https://{self.endpoint}"


@contextlib.contextmanager
def memory_directory() -> Iterator[Path]:
    """A directory for the time of a test, in memory if there is a place for that."""
    parent = SHARED_MEMORY if SHARED_MEMORY.is_dir() else None
    with tempfile.TemporaryDirectory(prefix="pykvd-test-", dir=parent) as path:
        yield Path(path)


@contextlib.contextmanager
def running(kind: Kind, flags: Sequence[str] = ()) -> Iterator[Server]:
    """A ready single-node server with fresh data; killed, and its data removed, at the end."""
    with memory_directory() as home:
        server = Server(kind, home, flags)
        try:
            server.start()
            yield server
        finally:
            server.kill()
