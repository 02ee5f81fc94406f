"""Servers forked from a process that has imported them: each start costs half a second less.

One such process serves a whole test worker. It stays the parent of the servers, tells how they
ended, and ends them when the worker is gone.
"""

import atexit
import gc
import os
import pickle
import signal
import socket
import subprocess
import sys
import time
from functools import cache
from importlib import import_module
from pathlib import Path
from threading import Lock
from typing import Any

MESSAGE_BYTES = 1 << 20
PAUSE_S = 0.01
#: What servers of tests import: some for every server, some for the first call of a kind.
MODULES = (
    "bcrypt",
    "uvloop",
    "pykvd.api.election",
    "pykvd.api.health",
    "pykvd.api.lock",
    "pykvd.cli",
    "pykvd.config.assemble",
    "pykvd.config.environment",
    "pykvd.discovery.gathering",
    "pykvd.endpoints.servers",
    "pykvd.metrics.server",
    "pykvd.peer",
    "pykvd.server.advice",
    "pykvd.server.member",
    "pykvd.server.process",
    "pykvd.tls.configured",
)


class ForkedServer:
    """What `subprocess.Popen` offers, of `python -m pykvd` with `arguments`."""

    def __init__(self, arguments: list[str], output: int) -> None:
        self.args = arguments
        self.returncode: int | None = None
        request = "start", arguments, dict(os.environ), str(Path.cwd())
        self.pid: int = _parent().ask(request, output)

    def poll(self) -> int | None:
        """The exit status, as `Popen` has it; None while it runs."""
        if self.returncode is None:
            self.returncode = _parent().ask(("poll", self.pid))
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the end; raises `subprocess.TimeoutExpired`."""
        deadline = time.monotonic() + timeout if timeout is not None else None
        while (status := self.poll()) is None:
            if deadline is not None and time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            time.sleep(PAUSE_S)
        return status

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


class _Parent:
    """The process that is forked, as seen by the test worker."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._socket, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            # -P: this file's neighbours are no modules of the server.
            command = [sys.executable, "-P", __file__, str(theirs.fileno())]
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
def _parent() -> _Parent:
    return _Parent()


def serve(channel: socket.socket) -> None:
    """Fork and watch servers until the worker is gone; returns in each new server."""
    running: set[int] = set()
    while True:
        data, descriptors, _, _ = socket.recv_fds(channel, MESSAGE_BYTES, 1)
        if not data:
            for pid in running:
                os.kill(pid, signal.SIGKILL)
            os._exit(0)
        kind, *details = pickle.loads(data)
        if kind == "start":
            pid = os.fork()
            if not pid:
                channel.close()
                _become(*details, descriptors[0])
                return
            os.close(descriptors[0])
            running.add(pid)
            answer = pid
        else:
            ended, status = os.waitpid(details[0], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if ended else None
            running.discard(ended)
        channel.send(pickle.dumps(answer))


def _become(arguments: list[str], environment: dict[str, str], place: str, output: int) -> None:
    """Take over what `Popen` would have given to a process of its own."""
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    os.chdir(place)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments


if __name__ == "__main__":
    for name in MODULES:
        import_module(name)
    # The worker ends us by closing its side, after it has seen how its servers end.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.freeze()
    serve(socket.socket(fileno=int(sys.argv[1])))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.exit(import_module("pykvd.cli").main())
