"""The daemon's files, and the messages on its control socket: one JSON object a line.

A caller sends one `Hello`, gets `Response`s, and keeps the connection open while it uses the
server. Releases from 0.9 on understand each other's messages; unknown keys are ignored.
"""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias

from pykvd.common.files import layout
from pykvd.common.version import VERSION

if TYPE_CHECKING:
    from pykvd.store.change_table import ChangeTable

#: The fields of a `Config` that were set, as JSON values.
Settings: TypeAlias = dict[str, Any]

#: Seconds that a daemon keeps running after its last client has left, so that an application that
#: is reloading finds it still running.
LINGER_S = 3.0


class OpenError(OSError):
    """`pykvd.open` cannot start or use the directory's server; the text says why."""


class Files:
    """The paths of a data directory's daemon."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.home = os.path.join(directory, layout.DAEMON)
        #: The file that is locked while the daemon lives, and holds its process ID.
        self.lock = os.path.join(self.home, "pid")
        self.control = os.path.join(self.home, "control")
        self.socket = os.path.join(self.home, "socket")
        self.settings = os.path.join(self.home, "settings.json")
        self.leases = os.path.join(self.home, layout.LEASES)
        self.stopped = os.path.join(self.home, "stopped")
        #: The file that says why the backup archive may lack the last changes. It is removed when
        #: the server stops and has archived them all.
        self.unarchived = os.path.join(self.home, "unarchived")
        self.log = os.path.join(self.home, "server.log")
        self.stderr = os.path.join(self.home, "stderr")


class Hello(NamedTuple):
    """A client's first message to the daemon; without `settings`, the stored ones are used.

    A `tool` uses a daemon of any release. An `observer` only waits for the daemon's end.
    """

    role: Literal["application", "tool", "observer"]
    release: str
    settings: Settings | None = None
    step: Literal["open", "return", "take over"] = "open"
    """Why the caller connects.

    `open`: a new caller, which may restart the server. `return`: a caller whose daemon has ended.
    `take over`: the successor of a restart.
    """
    process: str = ""
    """The caller's process, for messages."""
    directory: str = ""
    """The directory's path for the caller, which may be in another container."""

    @classmethod
    def parse(cls, line: bytes) -> Hello:
        """Parse a caller's first message from its JSON line. Raises ValueError."""
        match message := json.loads(line):
            case {
                "role": role,
                "release": str(release),
                "settings": dict() | None as settings,
                "step": step,
            }:
                process, directory = (str(message.get(key, "")) for key in ("process", "directory"))
                return cls(role, release, settings, step, process, directory)
        raise ValueError("malformed hello")


class Launched(NamedTuple):
    """The message with a new daemon's process ID, sent to the client that asked for its launch.

    `pid` is 0 if another daemon has the directory's lock.
    """

    pid: int


class Waiting(NamedTuple):
    """The daemon's message that its server is still starting, and waits for `reason`."""

    reason: str


class Ready(NamedTuple):
    """The daemon's message that its server is ready for calls.

    `has_port` says that the server has other listeners than the directory's socket.
    """

    has_port: bool
    table: ChangeTable | None = None
    """Shared memory that tells a client which of its cached keys have changed.

    It is sent as a file descriptor along with the JSON line.
    """


class Restart(NamedTuple):
    """The daemon's response that this caller, and no other, shall launch a new daemon."""

    optional: bool
    """Whether a caller that cannot launch one may use this daemon instead."""


class Refused(NamedTuple):
    """The daemon's refusal of a client that needs it restarted while other clients prevent that.

    `release` is the daemon's.
    """

    reason: str
    release: str


class Failed(NamedTuple):
    """The daemon's message that its server cannot start.

    `release` is the daemon's.
    """

    reason: str
    release: str = VERSION


Response: TypeAlias = Launched | Waiting | Ready | Restart | Refused | Failed


def encode(message: Hello | Response) -> bytes:
    """Encode a message of the control socket as one line of JSON."""
    fields: dict[str, object]
    match message:
        case Hello():
            fields = message._asdict()
        case Launched(pid):
            fields = {"launched": pid}
        case Waiting(reason):
            fields = {"waiting": reason}
        case Ready(has_port):
            fields = {"ready": has_port}
        case Restart(optional):
            fields = {"restart": True, "optional": optional}
        case Refused(reason, release):
            fields = {"refused": reason, "release": release}
        case Failed(reason, release):
            fields = {"failed": reason, "release": release}
    return json.dumps(fields).encode() + b"\n"


def parse_response(line: bytes) -> Response | None:
    """Parse a daemon's response; None if only later releases know it. Raises ValueError."""
    response: Response | None
    match fields := json.loads(line):
        case {"restart": _}:
            response = Restart(fields.get("optional", False))
        case {"ready": has_port}:
            response = Ready(has_port)
        case {"failed": reason}:
            response = Failed(reason, fields.get("release", ""))
        case {"refused": reason}:
            response = Refused(reason, fields.get("release", ""))
        case {"launched": pid}:
            response = Launched(pid)
        case {"waiting": reason}:
            response = Waiting(reason)
        case dict():
            response = None
        case _:
            raise ValueError("malformed answer")
    return response


def stored_settings(files: Files) -> Settings:
    """Read the settings of the daemon's last start, unchecked; empty if they are unreadable."""
    with suppress(OSError, ValueError, LookupError, TypeError), open(files.settings, "rb") as file:
        return dict(json.load(file)["settings"])
    return {}


def compatible(one: str, other: str) -> bool:
    """Whether two releases have the same major and minor version."""
    return one.split(".")[:2] == other.split(".")[:2]


def send(connection: socket.socket, message: Hello | Response) -> None:
    """Send a message on the control socket, ignoring a closed connection: the next read sees it."""
    line = encode(message)
    if isinstance(message, Ready) and message.table:
        # Pass the descriptor of the shared table that tells the client which cached keys have
        # changed. If the kernel refuses because too many descriptors are in transit, send the
        # message alone; the client then works without the table.
        with suppress(OSError):
            line = line[socket.send_fds(connection, [line], [message.table.descriptor]) :]
    with suppress(OSError):
        connection.sendall(line)
