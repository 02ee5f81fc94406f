"""The daemon's files, and the messages on its control socket: one JSON object a line.

A caller sends one `Hello`, and keeps the connection open while it uses the server. The answers:

    {"launched": PID}       only to the caller that spawned it; 0 if another daemon has the lock
    {"waiting": TEXT}       what the start waits for
    {"ready": BOOL}         calls work; true if the server has other listeners too
    {"restart": true}       launch a successor; no other caller may while this connection lasts.
                            With {"optional": true}, one that cannot may use this daemon
    {"refused": TEXT}       its users prevent that; from 0.6 on with {"release": the daemon's}
    {"failed": TEXT}        it cannot start

All releases must understand each other's messages; unknown keys are ignored.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias

if TYPE_CHECKING:
    import socket

#: The fields of a `Config` that were set, as JSON values.
Settings: TypeAlias = dict[str, Any]

#: Seconds that a daemon stays after its last user, so that a reload finds it running.
LINGER_S = 3.0


class OpenError(OSError):
    """`pykvd.open` cannot start or use the directory's server; the text says why."""


class Files:
    """The paths of a data directory's daemon."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.home = os.path.join(directory, "daemon")
        #: Locked while the daemon lives; holds its process ID.
        self.lock = os.path.join(self.home, "pid")
        self.control = os.path.join(self.home, "control")
        self.socket = os.path.join(self.home, "socket")
        self.settings = os.path.join(self.home, "settings.json")
        self.leases = os.path.join(self.home, "leases")
        self.stopped = os.path.join(self.home, "stopped")
        self.log = os.path.join(self.home, "server.log")
        self.stderr = os.path.join(self.home, "stderr")


class Hello(NamedTuple):
    """A caller's first message. Without `settings` it takes those of the directory.

    A `tool` uses a daemon of any release. An `observer` is no user: it waits for the daemon's end.
    """

    role: Literal["application", "tool", "observer"]
    release: str
    settings: Settings | None = None
    step: Literal["", "open", "return", "take over"] = ""
    """Only `open` may restart the server, whose successor says `take over`. Empty from 0.5."""
    process: str = ""
    """The caller, for people."""
    directory: str = ""
    """The directory's path for the caller, which may be in another container."""

    @classmethod
    def parse(cls, line: bytes) -> Hello:
        """Raises ValueError."""
        match message := json.loads(line):
            case {"role": role, "release": str(release), "settings": dict() | None as settings}:
                process, directory = (str(message.get(key, "")) for key in ("process", "directory"))
                return cls(role, release, settings, message.get("step", ""), process, directory)
        raise ValueError("malformed hello")


def stored_settings(files: Files) -> Settings:
    """The settings of the last start, unchecked; empty if they cannot be read."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(files.settings, "rb") as file:
        return dict(json.load(file)["settings"])
    return {}


def compatible(one: str, other: str) -> bool:
    """Whether two releases differ at most in their third number."""
    return one.split(".")[:2] == other.split(".")[:2]


def send(connection: socket.socket, **message: object) -> None:
    """Send a message; the next read notices a closed connection."""
    with suppress(OSError):
        connection.sendall(json.dumps(message).encode() + b"\n")
