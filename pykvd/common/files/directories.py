"""Resolves the file or data directory that a user's path means, and detects mistaken ones."""

import os
import re
from contextlib import suppress

from pykvd.common.files import layout

#: Matches a server's address given in place of a directory: a URL, even after `Path` has dropped a
#: slash, or a host and port. `tenant:42` still counts as a directory name.
_ADDRESS = (
    r"[a-z][a-z0-9+]*://|(https?|unixs?):"
    r"|((localhost|[\w-]+(\.[\w-]+)+|\[[\w:.%]+\]):\d+|[\w-]*:\d?2379)(,|$)"
)
MEMBER_FOLDER = "it is the folder `member` of a data directory: name its parent"
#: The entries by which pykvd recognizes the folders `member` and `daemon` of a data directory as
#: its own: unless empty, each contains at least one of them. `snap` is etcd's.
_KNOWN_NAMES = {
    layout.MEMBER: {
        layout.LOCK,
        layout.CLUSTER_SEEN,
        layout.STORE,
        layout.FOUNDERS,
        layout.INCOMING,
        layout.WAL,
        "lost+found",
        "snap",
    },
    layout.DAEMON: {"pid", "server.log", "settings.json"},
}


def directory_meant(argument: str, name: str) -> str:
    """Expand `~` in a directory's name; raise ValueError if the name is a server's address."""
    if _has(name, layout.MEMBER, layout.DAEMON):
        # If a store already exists under this literal name, neither expand `~` nor refuse the name
        # as a server address: release 0.5 accepted any text as a directory.
        return name
    if re.match(_ADDRESS, name, re.IGNORECASE):
        # The error does not quote the name, because a URL may contain a password.
        raise ValueError(
            f"{argument} is the address of a server: use pykvd.Client for that, or put ./ before "
            "the name of a directory"
        )
    return os.path.expanduser(name)


def path_meant(path: str | os.PathLike[str]) -> str:
    """Expand `~` in a path, unless a file or non-empty directory has that literal name.

    Earlier releases took the name as it was, and what they wrote there must still be found.
    """
    name = os.fsdecode(path)
    with suppress(OSError):
        if name.startswith("~") and (os.path.isfile(name) or os.listdir(name)):
            return os.path.abspath(name)
    return _expanded(name)


def data_dir_meant(path: str | os.PathLike[str]) -> str:
    """Expand `~` in a data directory's path, unless a store exists under the literal name."""
    name = os.fsdecode(path)
    if name.startswith("~") and _has(name, layout.MEMBER, layout.DAEMON):
        return os.path.abspath(name)
    return _expanded(name)


def _expanded(name: str) -> str:
    # Make `./~name` absolute, because `Path` would drop the `./` that keeps the `~` from being
    # expanded.
    return os.path.abspath(name) if name.startswith("./~") else os.path.expanduser(name)


def is_member_folder(path: str) -> bool:
    """Whether `path` is the `member` folder of a pykvd or etcd data directory.

    A server started there would make an empty store inside the existing one.
    """
    is_named_so = os.path.basename(os.path.abspath(path)) == layout.MEMBER
    return is_named_so and _has(path, layout.STORE, "snap") and not _has(path, layout.MEMBER)


def refuse_cluster_folder(directory: str) -> None:
    """Raise ValueError if a single server would make an empty store beside a cluster's data."""
    names = ("ports.json", "n1/member")
    has_cluster = all(os.path.exists(os.path.join(directory, name)) for name in names)
    if has_cluster and not _has(directory, layout.MEMBER):
        raise ValueError(f"{directory} holds a cluster: open it with `serve_cluster`")


def refuse_single_store(directory: str) -> None:
    """Raise ValueError if `serve_cluster` would make empty members beside a single store."""
    if os.path.exists(os.path.join(directory, "member/db")) and not _has(directory, "n1/member"):
        raise ValueError(f"{directory} holds a single store: open it with `open` or `serve`")


def foreign_folder(data_dir: os.PathLike[str] | str, name: str) -> str:
    """Return an error text if the folder `member` or `daemon` is another program's; else ""."""
    # `durable` is imported late, so that pykvctl starts without loading it.
    from pykvd.common.files.durable import is_part  # noqa: PLC0415

    with suppress(OSError):
        found = {each for each in os.listdir(os.path.join(data_dir, name)) if each[0] != "."}
        # A folder with only our temporary files is ours too: a crash during the first write leaves
        # it so.
        if not (found & _KNOWN_NAMES[name] or all(map(is_part, found))):
            return f"its folder `{name}` holds another program's files: name another directory"
    return ""


def is_ours(directory: os.PathLike[str] | str) -> bool:
    """Whether this process owns a directory or is root, and so decides who may use it."""
    return os.geteuid() in {0, os.stat(directory).st_uid}


def _has(path: str, *folders: str) -> bool:
    return any(os.path.isdir(os.path.join(path, each)) for each in folders)
