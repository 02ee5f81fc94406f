"""Advice for a lack of rights, descriptors, memory or space, none of which is damage."""

import errno
import os
from pathlib import Path

from pykvd.common.files.owners import nearest_present
from pykvd.common.platforms import has_owners

_ADVICE = {
    errno.EMFILE: "raise `ulimit -n`, or LimitNOFILE of a systemd unit",
    errno.ENFILE: "end other programs, or raise the sysctl fs.file-max",
    errno.ENOMEM: "free some memory, or raise `ulimit -d` and `ulimit -v`",
    errno.ENOSPC: "free some space on that disk, or enlarge it",
    errno.EDQUOT: "free some space on that disk, or raise the user's disk quota",
    errno.EROFS: "mount it for writing, or work on a copy",
}


def advice_for(error: BaseException | None, *, is_server: bool) -> str:
    """Return advice for an error due to a lack of resources or permissions; else "".

    A server must own its files, but a tool must leave them to the server's user.
    """
    if error is None or not has_owners():
        return ""
    if isinstance(error, MemoryError):
        return _ADVICE[errno.ENOMEM]
    if not isinstance(error, OSError) or not error.errno:
        return advice_for(error.__cause__ or error.__context__, is_server=is_server)
    if isinstance(error, PermissionError) and error.filename:
        return _for_rights(Path(format(error.filename)).absolute(), is_server=is_server)
    return _ADVICE.get(error.errno, "")


def _for_rights(path: Path, *, is_server: bool) -> str:
    place = nearest_present(path)
    owner = place.stat().st_uid
    user = os.geteuid()
    group = os.getegid()
    if owner == user:
        return _for_mode(path, place)
    found = f"{place} belongs to user {owner}, and this process runs as user {user}"
    if is_server:
        return (
            f"{found}: chown -R {user}:{group} the directory or volume, on Kubernetes by "
            f"fsGroup: {group}"
        )
    # Advise `chown` for a file that root owns in the user's own directory: an earlier run with sudo
    # has left it there.
    if owner == 0 and place.parent.stat().st_uid == user:
        return f"{found}: sudo chown -R {user}:{group} {place}"
    return f"{found}: use sudo -u '#{owner}'"


def _for_mode(path: Path, place: Path) -> str:
    """Return a chmod command if a file's mode shuts out its own owner; else "".

    Only `path` itself is changed recursively, because a folder above it may hold anything else.
    """
    for each in (path, path.parent) if place == path else (place,):
        status = each.stat()
        needed = 0o700 if each.is_dir() else 0o600
        if status.st_uid == os.geteuid() and needed & ~status.st_mode:
            command = "chmod -R" if each == path else "chmod"
            return f"the mode of {each} may forbid it: {command} u+rwX {each}"
    return ""
