"""Creates and renames files and directories so that a power cut does not undo it.

A file's content is durable after a sync of the file, and its name after a sync of its directory.
All functions raise OSError.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from pykvd.common.system import sync_path

#: Errors of file systems that cannot sync a directory, such as some shared folders.
_UNSUPPORTED = {errno.EINVAL, errno.ENOTSUP, errno.ENOSYS, errno.EBADF}


def sync(path: Path | str) -> None:
    """Make the content of a file durable, or the names in a directory if its file system can."""
    try:
        sync_path(path)
    except OSError as error:
        if error.errno == errno.EACCES and error.filename:
            os.sync()  # what may be written but not read cannot be opened for a sync
        elif error.errno not in _UNSUPPORTED or not os.path.isdir(path):
            raise


def publish(part: Path | str, target: Path | str) -> None:
    """Sync `part`, rename it to `target`, and sync the directory.

    If `part` is a directory, the files and directories in it must have been synced.
    """
    sync(part)
    rename(part, target)


def rename(source: Path | str, target: Path | str) -> None:
    """Rename what needs no sync itself, replacing `target`, and sync both directories."""
    os.replace(source, target)
    sync(_parent(target))
    if _parent(source) != _parent(target):
        sync(_parent(source))


def _parent(path: Path | str) -> Path:
    return (Path(path) if isinstance(path, str) else path).parent  # a held path stays one


@contextmanager
def publishing(part: Path | str, target: Path | str) -> Iterator[None]:
    """Publish the file `part` after the block, or remove it if either fails."""
    try:
        yield
        publish(part, target)
    except BaseException:
        with suppress(OSError):
            os.unlink(part)
        raise


@contextmanager
def atomic_write(target: Path, mode: int = 0o666, part: Path | None = None) -> Iterator[BinaryIO]:
    """Yield the new file `part`, by default TARGET.tmp, within `publishing`."""
    part = part or target.parent / f"{target.name}.tmp"
    part.unlink(missing_ok=True)  # a killed writer left it
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    with publishing(part, target), open(os.open(part, flags, mode), "wb") as file:
        yield file


def write_file(target: Path, data: bytes, mode: int = 0o666) -> None:
    """Write a small file with `atomic_write`."""
    with atomic_write(target, mode) as file:
        file.write(data)


def make_directory(path: Path, mode: int = 0o777, parents_mode: int = 0o777) -> None:
    """Make a directory and its parents unless they exist, and sync the name of each new one."""
    if path.is_dir():
        return
    try:
        path.mkdir(mode, exist_ok=True)
    except FileNotFoundError:
        make_directory(path.parent, parents_mode, parents_mode)
        path.mkdir(mode, exist_ok=True)
    sync(path.parent)
