"""When a tool runs as root in a user's directory, makes that user the owner of the new files.

The user could replace any file in that directory by a link to another file, and so get root to hand
that file over. So owners are changed only through descriptors of files that this process has
created, and links are checked before they are followed. A server changes no owner, and for users
other than root nothing here has an effect.

In the path of a file whose owner it will change, root follows a symbolic link that it does not own
only if the link's owner also owns the link's target. Links of the user who ran `sudo` count as
root's own.
"""

import errno
import os
import shlex
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pykvd.common.platforms import is_root, open_descriptor

#: The user id that a user namespace shows for users who are not mapped into it.
UNMAPPED = 65534


class LinkError(OSError):
    """Root refuses to follow a user's symbolic link to something that the user does not own."""


class Owner(NamedTuple):
    """A user and a group, by their numbers."""

    user: int
    group: int


def owner_for(path: Path) -> Owner | None:
    """Return the user who should own what root writes at `path`; None to change nothing.

    That is the owner of `path`, or else of the directory that it will be in.
    """
    if not is_root():
        return None
    present = nearest_present(path)
    status = present.stat()
    folder = present if present.is_dir() else present.parent
    # Do not take over the owner of an existing file in a sticky directory such as /tmp: anyone
    # could have planted that file in order to become the owner of what root writes in its place.
    if folder.stat().st_mode & stat.S_ISVTX or not status.st_uid:
        return None
    return Owner(status.st_uid, status.st_gid)


def nearest_present(path: Path) -> Path:
    """`path`, or its nearest parent that exists and can be seen."""
    return next(each for each in (path, *path.absolute().parents) if os.path.exists(each))


def user_of(path: Path) -> int:
    """The user who owns `nearest_present(path)`."""
    return nearest_present(path).stat().st_uid


def give_file(descriptor: int, owner: Owner | None) -> None:
    """Change a new file's owner, if there is one to set; NFS or a container may forbid it."""
    if owner:
        with suppress(OSError):
            os.fchown(descriptor, *owner)


def keep_owner(descriptor: int, name: Path) -> None:
    """Make a store's new copy belong to the owner of the file it replaces. Raises LinkError."""
    if os.path.exists(name) and (owner := owner_for(name)):
        # Check for unsafe symbolic links only if the file's owner will change. A network share may
        # already have set that owner itself.
        if owner.user != os.fstat(descriptor).st_uid:
            check_links([name], name, owner)
        give_file(descriptor, owner_for(name.resolve()))


def give_directory(path: Path, owner: Owner | None) -> None:
    """Change the owner of a directory that root has just made, and of all in it, if allowed."""
    if not owner:
        return
    top = open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        if os.fstat(top).st_uid:
            # Change no owners if the directory is not root's: either the file system sets owners
            # itself, or this is not the directory that root has just made.
            return
        with suppress(OSError):
            # Change owners from the bottom up, so that each directory is still root's, and the new
            # owner cannot tamper with it, while its entries are changed.
            for _, _, files, directory in os.fwalk(topdown=False, dir_fd=top):
                for name in files:
                    os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)
                os.fchown(directory, *owner)
    finally:
        os.close(top)


def not_given(made: Iterable[Path], owner: Owner | None, *folders: Path) -> str:
    """Return a warning that advises `chown` on `folders`, if root still owns a path in `made`."""
    if not owner or all(each.lstat().st_uid for each in made):
        return ""
    names = shlex.join(sorted({str(each.resolve()) for each in folders}))
    warning = (
        f"some files stay root's; if user {owner.user} needs them, run "
        f"`chown -R {owner.user}:{owner.group} {names}` where root may change owners"
    )
    if owner.user == UNMAPPED:
        warning += (
            f". In a rootless container, {UNMAPPED} stands for any user outside it: name that user"
        )
    return warning


def check_output(name: Path) -> None:
    """As root, raise LinkError if `name` is a user's symlink to a file they cannot replace."""
    if not is_root():
        return
    real = _resolved(name)
    while os.path.islink(name):
        _check_link(name, real, real.parent)
        name = name.parent / name.readlink()


def check_links(paths: Iterable[Path], named: Path, owner: Owner | None) -> None:
    """As root, raise LinkError if `paths` go through a user's symlink to another user's file.

    They are within what root has `named`, whose folder is followed if no `owner` gets the files.
    """
    if not is_root():
        return
    for path in paths:
        real = _resolved(path)
        followed = [] if owner else _links_to(named.absolute().parent)
        for link in _links_to(path.absolute()):
            if link not in followed:
                _check_link(link, real, _resolved(link))


def _check_link(link: Path, *targets: Path) -> None:
    # Trust symbolic links that belong to the user who called sudo, who has root's rights anyway.
    trusted = {"0", os.environ.get("SUDO_UID"), *(str(user_of(each)) for each in targets)}
    if str(user := link.lstat().st_uid) not in trusted:
        raise LinkError(
            f"{link.absolute()} is a link of user {user} to {nearest_present(targets[0])}, which "
            "is not that user's, so root does not follow it: remove the link, or use "
            f"sudo -u '#{user}'"
        )


def _resolved(path: Path) -> Path:
    """The path without links. Raises OSError if they form a loop."""
    try:
        os.stat(path)
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise
    return Path(os.path.realpath(path))


def _links_to(path: Path) -> list[Path]:
    """The links that the system follows to reach an absolute path without loops."""
    links = [each for each in (path, *path.parents) if os.path.islink(each)]
    return links + [far for each in links for far in _links_to(each.parent / each.readlink())]
