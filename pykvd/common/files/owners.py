"""What root writes in another user's directory must belong to that user.

That user decides what the names in the directory lead to. So owners are changed only through
descriptors of what this process has made, and links are checked before they are followed. For
other users than root nothing here has an effect.
"""

import errno
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pykvd.common.platforms import is_root, open_descriptor


class Owner(NamedTuple):
    """A user and a group, by their numbers."""

    user: int
    group: int


def owner_for(path: Path) -> Owner | None:
    """The owner of `path`, or else of the directory that it will be in; None to change nothing."""
    if not is_root():
        return None
    present = nearest_present(path)
    status, folder = present.stat(), present if present.is_dir() else present.parent
    # In a directory such as /tmp, anyone could have put a file there to get its successor.
    if folder.stat().st_mode & stat.S_ISVTX or not status.st_uid:
        return None
    return Owner(status.st_uid, status.st_gid)


def nearest_present(path: Path) -> Path:
    """`path`, or its nearest parent that exists and can be seen."""
    return next(each for each in (path, *path.absolute().parents) if os.path.exists(each))


def give_file(descriptor: int, target: Path) -> None:
    """Give a new file to `owner_for(target)`, unless the file system forbids it, as NFS may."""
    with suppress(OSError):
        if owner := owner_for(target):
            os.fchown(descriptor, *owner)


def keep_owner(descriptor: int, target: Path) -> None:
    """As `give_file`, only if it replaces a file: a new copy of a store is for root's eyes."""
    if os.path.exists(target):
        give_file(descriptor, target)


def give_directory(path: Path, owner: Owner | None) -> None:
    """Give away a directory that root has just made, and all in it. Raises OSError."""
    if not owner:
        return
    top = open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(top).st_uid:
            return  # the file system sets owners itself, or this is not what root has made
        # From the bottom up: nobody else can change a directory before it has been given away.
        for _, _, files, directory in os.fwalk(topdown=False, dir_fd=top):
            for name in files:
                os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)
            os.fchown(directory, *owner)
    except OSError as error:
        text = f"cannot give the new files to user {owner.user}: use sudo -u '#{owner.user}'"
        raise OSError(text) from error
    finally:
        os.close(top)


def check_links(path: Path) -> None:
    """Raise OSError if a user's link on the way to `path` leads root to what is not that user's."""
    if not is_root():
        return
    try:
        os.stat(path)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise
    real = nearest_present(Path(os.path.realpath(path)))
    # Whoever has called sudo has root's rights anyway.
    trusted = {"0", str(real.stat().st_uid), os.environ.get("SUDO_UID")}
    for link in _links_to(path.absolute()):
        if str(user := link.lstat().st_uid) not in trusted:
            raise OSError(
                f"{link} is a link of user {user} to {real}, which is not that user's, so root "
                f"does not follow it: remove the link, or use sudo -u '#{user}'"
            )


def _links_to(path: Path) -> list[Path]:
    """The links that the system follows to reach an absolute path without loops."""
    links = [each for each in (path, *path.parents) if os.path.islink(each)]
    return links + [far for each in links for far in _links_to(each.parent / each.readlink())]
