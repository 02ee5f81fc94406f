"""Which directory a caller of `pykvd.open` means, and whether it may use it."""

import os
import re
from contextlib import suppress
from pathlib import Path

from pykvd.client import arguments
from pykvd.common import durable
from pykvd.daemon.protocol import Files, OpenError

#: A URL, also after `Path` has dropped a slash, or a host and port. `tenant:42` is a name.
_ADDRESS = (
    r"[a-z][a-z0-9+]*://|(https?|unixs?):"
    r"|((localhost|[\w-]+(\.[\w-]+)+|\[[\w:.%]+\]):\d+|[\w-]*:\d?2379)(,|$)"
)


def directory_named(path: object) -> str:
    """The directory for the argument `path`. Raises TypeError or ValueError."""
    if not isinstance(path, str | os.PathLike):
        raise TypeError(f"path is {path!r}: expected a directory")
    name = os.fsdecode(path)
    if name in {"", ":memory:"}:
        raise ValueError(f"path is {path!r}: name a directory, or use pykvd.serve()")
    arguments.text("path", name)
    if any(os.path.isdir(os.path.join(name, part)) for part in ("member", "daemon")):
        return name  # 0.5 took any text as it was
    if re.match(_ADDRESS, name, re.IGNORECASE):
        # Without the text: a URL may have a password.
        raise ValueError(
            "path is the address of a server: use pykvd.Client for that, or put ./ before the "
            "name of a directory"
        )
    return os.path.expanduser(name)


def make_home(files: Files) -> None:
    """Make the directory and the daemon's folder, unless they exist. Raises OSError."""
    if os.path.isdir(files.home):
        return
    # A volume belongs to whoever can write to it first: Kubernetes leaves root as its owner.
    if not os.access(files.directory, os.W_OK):
        check_owner(files.directory)
    check_owner(os.path.join(files.directory, "member"))
    durable.make_directory(Path(files.directory), 0o700)
    durable.make_directory(Path(files.home), 0o700)


def check_owner(path: str) -> None:
    """Not even root starts another user's daemon: the owner could not read its files."""
    with suppress(FileNotFoundError, NotADirectoryError):
        if (owner := os.stat(path).st_uid) != os.geteuid():
            raise OpenError(
                f"it belongs to user {owner}, and this process runs as user {os.geteuid()}: "
                f"use sudo -u '#{owner}'"
            )
