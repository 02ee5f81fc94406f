"""Which directory a caller of `pykvd.open` means, and whether it may use it."""

import os
import stat
from contextlib import suppress
from pathlib import Path

from pykvd.client.inputs import arguments
from pykvd.common.files import directories, durable, layout
from pykvd.daemon.protocol import Files, OpenError


def directory_named(path: object) -> str:
    """Return the directory that `pykvd.open`'s `path` names. Raises TypeError or ValueError."""
    if not isinstance(path, str | os.PathLike):
        raise TypeError(f"path is {path!r}: expected a directory")
    name = os.fsdecode(path)
    if name in {"", ":memory:"}:
        raise ValueError(f"path is {path!r}: name a directory, or use pykvd.serve()")
    arguments.text("path", name)
    return directories.directory_meant("path", name)


def make_home(files: Files) -> None:
    """Make the directory and the daemon's folder, unless they exist. Raises OSError."""
    for name in (layout.DAEMON, layout.MEMBER):
        if reason := directories.foreign_folder(files.directory, name):
            raise OpenError(reason)
    if os.path.isdir(files.home):
        return
    if directories.is_member_folder(files.directory):
        raise OpenError(directories.MEMBER_FOLDER)
    # Check the directory's owner only if we cannot write to it: Kubernetes leaves root as the owner
    # of a volume that is meant for us.
    if not os.access(files.directory, os.W_OK):
        check_owner(files.directory)
    check_owner(os.path.join(files.directory, layout.MEMBER))
    durable.make_directory(Path(files.directory), 0o700)
    durable.make_directory(Path(files.home), 0o700)


def check_owner(path: str) -> None:
    """Raise OpenError if `path` belongs to another user, even if this process is root's.

    The owner could not read the files of another user's daemon.
    """
    with suppress(FileNotFoundError, NotADirectoryError):
        if (owner := os.stat(path).st_uid) != os.geteuid() and not _is_handed_over(path):
            raise OpenError(
                f"it belongs to user {owner}, and this process runs as user {os.geteuid()}: "
                f"use sudo -u '#{owner}'"
            )


def _is_handed_over(path: str) -> bool:
    """Whether a private folder was opened to our group alone, as Kubernetes' fsGroup does."""
    found = os.stat(path)
    # Do not trust a folder in a public directory such as /tmp, where anyone could have created it.
    is_public = os.stat(os.path.dirname(path)).st_mode & stat.S_ISVTX
    is_our_group = found.st_gid in {os.getegid(), *os.getgroups()}
    return found.st_mode & 0o77 == stat.S_IRWXG and is_our_group and not is_public
