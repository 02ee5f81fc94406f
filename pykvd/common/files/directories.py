"""Which file or data directory a name means, and names that cannot be meant."""

import os
import re
from contextlib import suppress

#: A URL, also after `Path` has dropped a slash, or a host and port. `tenant:42` is a name.
_ADDRESS = (
    r"[a-z][a-z0-9+]*://|(https?|unixs?):"
    r"|((localhost|[\w-]+(\.[\w-]+)+|\[[\w:.%]+\]):\d+|[\w-]*:\d?2379)(,|$)"
)
MEMBER_FOLDER = "it is the folder `member` of a data directory: name its parent"
#: Each folder of ours that is not empty has one of these. `snap` is etcd's.
_MARKS = {
    "member": {
        *("LOCK", "cluster-seen", "db", "founders.json", "incoming", "lost+found", "snap", "wal")
    },
    "daemon": {"pid", "server.log", "settings.json"},
}


def directory_meant(argument: str, name: str) -> str:
    """Expand `~` in a program's `argument`; raises ValueError for the address of a server."""
    if _has(name, "member", "daemon"):
        return name  # 0.5 took any text as it was
    if re.match(_ADDRESS, name, re.IGNORECASE):
        # Without the text: a URL may have a password.
        raise ValueError(
            f"{argument} is the address of a server: use pykvd.Client for that, or put ./ before "
            "the name of a directory"
        )
    return os.path.expanduser(name)


def path_meant(path: str | os.PathLike[str]) -> str:
    """Expand `~`, unless a file or a directory with files has that very name.

    Earlier releases took the name as it was, and what they wrote there must still be found.
    """
    name = os.fsdecode(path)
    with suppress(OSError):
        if name.startswith("~") and (os.path.isfile(name) or os.listdir(name)):
            return os.path.abspath(name)
    return _expanded(name)


def data_dir_meant(path: str | os.PathLike[str]) -> str:
    """Expand `~`, unless a store has that very name."""
    name = os.fsdecode(path)
    if name.startswith("~") and _has(name, "member", "daemon"):
        return os.path.abspath(name)
    return _expanded(name)


def _expanded(name: str) -> str:
    # `Path` would drop the `./` that keeps a name from being expanded.
    return os.path.abspath(name) if name.startswith("./~") else os.path.expanduser(name)


def is_member_folder(path: str) -> bool:
    """Whether a start here would make an empty store inside one of pykvd or etcd."""
    is_named_so = os.path.basename(os.path.abspath(path)) == "member"
    return is_named_so and _has(path, "db", "snap") and not _has(path, "member")


def foreign_folder(data_dir: os.PathLike[str] | str, name: str) -> str:
    """Why the folder `member` or `daemon` must be left alone; empty if it may be ours."""
    from pykvd.common.files.durable import is_part  # noqa: PLC0415 - pykvctl starts without

    with suppress(OSError):
        found = {each for each in os.listdir(os.path.join(data_dir, name)) if each[0] != "."}
        # A crash during the first write leaves only a temporary file.
        if not (found & _MARKS[name] or all(map(is_part, found))):
            return f"its folder `{name}` holds another program's files: name another directory"
    return ""


def is_ours(directory: os.PathLike[str] | str) -> bool:
    """Whether this process decides who may use a directory, unlike with a volume of root's."""
    return os.geteuid() in {0, os.stat(directory).st_uid}


def _has(path: str, *folders: str) -> bool:
    return any(os.path.isdir(os.path.join(path, each)) for each in folders)
