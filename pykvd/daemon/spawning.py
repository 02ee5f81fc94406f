"""Runs the launcher from an application, whatever that has done to its own process."""

from __future__ import annotations

import os
import posix  # gevent's versions of these calls fork in Python, and fail outside the main thread
import select
import signal
import socket
import sys
from contextlib import suppress
from importlib.machinery import PathFinder
from itertools import takewhile

from pykvd.client.runtime.threads import make_thread
from pykvd.common.interpreter import NoPythonError, python_executable
from pykvd.daemon.protocol import OpenError

#: Seconds between checks of whether a child has ended.
REAP_INTERVAL_S = 0.5


def spawn(directory: str) -> tuple[int, socket.socket]:
    """Start the process that launches a directory's daemon; returns its process ID and a socket.

    The socket is connected to that process's standard streams.
    """
    command = [_python(), "-P", "-m", "pykvd.daemon", directory]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(_library_first(_import_path()))}
    # Keep the daemon from notifying systemd, which would take its state for that of the program
    # that has launched it.
    environment.pop("NOTIFY_SOCKET", None)
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            return posix.posix_spawn(
                command[0],
                command,
                environment,
                file_actions=[(os.POSIX_SPAWN_DUP2, theirs.fileno(), n) for n in range(3)],
                setpgroup=0,
                setsigmask=(),
                setsigdef=(signal.SIGTERM, signal.SIGCHLD),
            ), ours
        except OSError as error:
            ours.close()
            raise OpenError(f"cannot run sys.executable, {command[0]}: {error.strerror}") from None


def _python() -> str:
    try:
        return python_executable()
    except NoPythonError as error:
        raise OpenError(
            f"{error}: set it to the interpreter that has pykvd (in uWSGI with "
            "py-sys-executable), or use pykvd.serve"
        ) from None


def _import_path() -> list[str]:
    """Return `sys.path` without the application's folder, which could hide server modules."""
    script = getattr(sys.modules.get("__main__"), "__file__", None) or ""
    application = {_real(""), os.path.dirname(_real(script)) if script else "", ""}
    application.discard(_real(os.path.join(os.path.dirname(__file__), "..", "..")))
    return [path for path in map(_real, sys.path) if path not in application]


def _library_first(paths: list[str]) -> list[str]:
    """Put the standard library before `paths`, whose `types.py` or `queue.py` would hide it."""
    library = _real(os.path.dirname(os.__file__))
    extensions = [path for path in paths if os.path.basename(path) == "lib-dynload"]
    # Debian's library has a `sitecustomize` too, which must not hide that of the application.
    earlier = takewhile(lambda path: path != library, paths)
    customizing = [path for path in earlier if PathFinder.find_spec("sitecustomize", [path])]
    return [*customizing, library, *extensions, *paths]


def _real(path: str) -> str:
    with suppress(FileNotFoundError):  # the working directory was deleted
        return os.path.realpath(path)
    return ""


def sleep(seconds: float) -> None:
    """Sleep without `time.sleep`, which applications' tests patch.

    A lock's timeout would not do either: under faketime it never ends.
    """
    select.select([], [], [], seconds)


def reap(pid: int, *, exiting: bool = False) -> None:
    """Reap the process `pid` if it is our child; block only for one that is `exiting`."""

    def has_ended() -> bool:
        with suppress(ChildProcessError):
            return posix.waitpid(pid, 0 if exiting else os.WNOHANG)[0] == pid
        return True

    def wait() -> None:
        while not has_ended():
            sleep(REAP_INTERVAL_S)

    if not has_ended():
        make_thread(wait, "pykvd-reaper").start()
