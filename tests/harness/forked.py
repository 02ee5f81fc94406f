"""Programs forked from a process that has imported them: a start costs 0.2 to 0.5 s less.

One such process for each program serves a whole test worker. It stays the parent of what it
starts, tells how that ended, and ends it when the worker is gone. Tests of the start itself, such
as those of imports or of closed standard streams, use `subprocess`.
"""

import atexit
import gc
import os
import pickle
import runpy
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache
from importlib import import_module
from pathlib import Path
from threading import Lock
from typing import Any, BinaryIO

MESSAGE_BYTES = 1 << 20
PAUSE_S = 0.01
#: What the programs import: some at every start, some for the first call of a kind.
MODULES = {
    "pykvd": (
        "bcrypt",
        "uvloop",
        "pykvd.api.v3.election",
        "pykvd.api.v3.health",
        "pykvd.api.v3.lock",
        "pykvd.cli",
        "pykvd.config.assemble",
        "pykvd.config.environment",
        "pykvd.cluster.discovery.join_loop",
        "pykvd.api.http.servers",
        "pykvd.api.metrics.server",
        "pykvd.cluster.peer",
        "pykvd.server.forming.advice",
        "pykvd.server.member",
        "pykvd.server.process",
        "pykvd.net.tls.configured",
    ),
    "pykvctl": (
        "pykvctl.cli",
        "pykvctl.commands.elect",
        "pykvctl.commands.lock",
        "pykvctl.commands.watch",
        "pykvctl.connection.client",
        "pykvctl.dispatch",
        "rich.console",
        "rich.table",
    ),
}


class Forked:
    """Runs `python -m program` with `arguments`, and has the methods of `subprocess.Popen`.

    A stream is a descriptor, `subprocess.PIPE` or `subprocess.DEVNULL`.
    """

    def __init__(
        self,
        program: str,
        arguments: Sequence[str],
        *,
        stdin: int = subprocess.DEVNULL,
        stdout: int = 1,
        stderr: int = 2,
        env: Mapping[str, str] = os.environ,
        cwd: Path | None = None,
    ) -> None:
        self.args = [program, *arguments]
        self.returncode: int | None = None
        self._parent = _parent(program)
        request = "start", list(arguments), dict(env), str(cwd or Path.cwd())
        with ExitStack() as theirs:
            source, _ = _stream(stdin, theirs)
            out, self.stdout = _stream(stdout, theirs)
            err, self.stderr = _stream(stderr, theirs)
            self.pid: int = self._parent.ask(request, source, out, err)

    def poll(self) -> int | None:
        """The exit status, as `Popen` has it; None while it runs."""
        if self.returncode is None:
            self.returncode = self._parent.ask(("poll", self.pid))
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end; raises `subprocess.TimeoutExpired`."""
        deadline = time.monotonic() + timeout if timeout is not None else None
        while (status := self.poll()) is None:
            if deadline is not None and time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            time.sleep(PAUSE_S)
        return status

    def communicate(self, timeout: float | None = None) -> tuple[bytes, bytes]:
        """Read its pipes to their ends and wait. Unlike `Popen`, kills it after `timeout`."""
        with ThreadPoolExecutor(2) as pool:
            out, err = (pool.submit(_drain, pipe) for pipe in (self.stdout, self.stderr))
            try:
                self.wait(timeout)
            finally:
                self.kill()
        return out.result(), err.result()

    def send_signal(self, number: int) -> None:
        """Send a signal, if it has not ended."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


def _stream(given: int, theirs: ExitStack) -> tuple[int, BinaryIO | None]:
    """Return the descriptor for the program and, for a pipe, the end that the test reads.

    A descriptor that is opened here is closed by `theirs`.
    """
    if given == subprocess.DEVNULL:
        return theirs.enter_context(open(os.devnull, "r+b")).fileno(), None
    if given == subprocess.PIPE:
        reader, writer = os.pipe()
        theirs.callback(os.close, writer)
        return writer, open(reader, "rb")
    return given, None


def _drain(pipe: BinaryIO | None) -> bytes:
    if pipe is None or pipe.closed:
        return b""
    with pipe:
        return pipe.read()


class _Parent:
    """The process that is forked, as seen by the test worker."""

    def __init__(self, program: str) -> None:
        self._lock = Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            # -P keeps this folder off sys.path, where its files would hide other modules.
            command = [sys.executable, "-P", __file__, program, str(theirs.fileno())]
            self._process = subprocess.Popen(command, pass_fds=[theirs.fileno()])
        atexit.register(self._close)

    def _close(self) -> None:
        # Unlike close, shutdown ends the stream even if a forked process has a copy of the socket.
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        self._process.wait()

    def ask(self, request: tuple[Any, ...], *descriptors: int) -> Any:
        """Its answer to a request; `descriptors` go along."""
        with self._lock:
            socket.send_fds(self._socket, [pickle.dumps(request)], descriptors)
            return pickle.loads(self._socket.recv(MESSAGE_BYTES))


@cache
def _parent(program: str) -> _Parent:
    return _Parent(program)


def serve(channel: socket.socket) -> None:
    """Fork and watch programs until the worker is gone; returns in each new process."""
    running: set[int] = set()
    while True:
        data, descriptors, _, _ = socket.recv_fds(channel, MESSAGE_BYTES, 3)
        if not data:
            for pid in running:
                os.kill(pid, signal.SIGKILL)
            os._exit(0)
        kind, *details = pickle.loads(data)
        if kind == "start":
            pid = os.fork()
            if not pid:
                channel.close()
                _become(*details, descriptors)
                return
            for descriptor in descriptors:
                os.close(descriptor)
            running.add(pid)
            answer = pid
        else:
            ended, status = os.waitpid(details[0], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if ended else None
            running.discard(ended)
        channel.send(pickle.dumps(answer))


def _become(
    arguments: list[str], environment: dict[str, str], place: str, streams: list[int]
) -> None:
    """Take over what `Popen` would have given to a process of its own."""
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(place)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments


if __name__ == "__main__":
    _program = sys.argv[1]
    for name in MODULES[_program]:
        import_module(name)
    # Ignore Ctrl-C: this process exits when the test worker closes the socket.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()
    serve(socket.socket(fileno=int(sys.argv[2])))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    runpy.run_module(_program, run_name="__main__")
