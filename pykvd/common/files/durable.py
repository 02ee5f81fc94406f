"""Creates and renames files and directories so that a power cut does not undo it.

A file's content is durable after a sync of the file, and its name after a sync of its directory.
Each writer has a temporary name of its own, so writers that overlap need no lock, which a share may
lack. All functions raise OSError.
"""

import errno
import os
import re
import shutil
import time
from binascii import crc32
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from pykvd.common.files import owners
from pykvd.common.platforms import has_ended, host_name, open_descriptor, sync_everything
from pykvd.common.system import sync_path

#: Errors of file systems that cannot sync a directory, such as some shared folders.
_UNSUPPORTED = {errno.EINVAL, errno.ENOTSUP, errno.ENOSYS, errno.EBADF}
#: The end of a temporary name: the writer's machine, its process ID, and a random number.
_PART = re.compile(r"\.pykvd-([0-9a-f]{8})-([0-9]{1,7})-[0-9a-f]{12}\.part\Z")
#: Seconds without a write after which a temporary file is abandoned, whoever made it.
_IDLE_S = 3600


def sync(path: Path | str) -> None:
    """Make the content of a file durable, or the names in a directory if its file system can."""
    try:
        sync_path(path)
    except OSError as error:
        # A directory or file that is writable but not readable cannot be opened for a sync, so sync
        # all file systems instead.
        if error.errno == errno.EACCES and error.filename and sync_everything():
            return
        if error.errno not in _UNSUPPORTED or not os.path.isdir(path):
            raise


def publish(part: Path | str, target: Path | str) -> None:
    """Sync the temporary file `part`, rename it to `target`, and sync the parent directory.

    If `part` is a directory, the files and directories in it must have been synced.
    """
    sync(part)
    rename(part, target)


def rename(source: Path | str, target: Path | str) -> None:
    """Rename an already synced file or directory over `target`, and sync both parents."""
    os.replace(source, target)
    sync(_parent(target))
    if _parent(source) != _parent(target):
        sync(_parent(source))


def _parent(path: Path | str) -> Path:
    # Convert only strings, so that a PinnedPath keeps its class.
    return (Path(path) if isinstance(path, str) else path).parent


@contextmanager
def publishing(part: Path | str, target: Path | str) -> Iterator[None]:
    """Durably rename the temporary file `part` to `target` when the `with` block ends.

    If the block or the rename fails, `part` is removed.
    """
    try:
        yield
        publish(part, target)
    except BaseException:
        with suppress(OSError):
            os.unlink(part)
        raise


def part_for(target: Path) -> Path:
    """Return an unused temporary path beside `target`, after removing abandoned ones."""
    sweep(target.parent)
    # Keep 50 characters of the target's name: at up to four bytes each, the temporary name stays
    # within 255 bytes.
    name = f"{target.name[:50]}.pykvd-{_machine()}-{os.getpid()}-{os.urandom(6).hex()}.part"
    return target.parent / name


def is_part(name: str) -> bool:
    """Whether a name is that of one of pykvd's temporary files, as made by `part_for`."""
    return _PART.search(name) is not None


def sweep(directory: Path) -> None:
    """Remove the abandoned temporary files and directories in `directory`; never raises."""
    with suppress(OSError):
        for found in filter(None, map(_PART.search, os.listdir(directory))):
            part = directory / found.string
            with suppress(OSError):
                if (found[1] == _machine() and has_ended(int(found[2]))) or _is_idle(part):
                    (shutil.rmtree if part.is_dir() else os.unlink)(part)


def _machine() -> str:
    """Return an id that is equal for processes that see the same process IDs.

    Two hosts or containers get different ids.
    """
    name = host_name()
    with suppress(OSError), open("/proc/sys/kernel/random/boot_id") as boot:
        name += boot.read()
    with suppress(OSError):
        name += os.readlink("/proc/self/ns/pid")
    return f"{crc32(os.fsencode(name)):08x}"


def _is_idle(part: Path) -> bool:
    return all(x.lstat().st_mtime < time.time() - _IDLE_S for x in (part, *part.glob("**/*")))


@contextmanager
def scratch(target: Path) -> Iterator[Path]:
    """Yield a hidden, private directory beside `target`, and remove it after the block."""
    path = part_for(target.parent / f".{target.name}")
    try:
        # Create the directory inside the `try`, because a signal may come as soon as it exists.
        path.mkdir(0o700)
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


@contextmanager
def atomic_write(target: Path, mode: int = 0o666, part: Path | None = None) -> Iterator[BinaryIO]:
    """Yield a temporary file that durably replaces `target` if the block succeeds.

    The file is `part`, by default `part_for(target)`. No other writer may use that name.
    """
    part = part or part_for(target)
    # Begin the cleanup before the file exists, because a signal may come right after its creation.
    with publishing(part, target):
        descriptor = open_descriptor(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
        with open(descriptor, "wb") as file:
            yield file


def write_file(
    target: Path, data: bytes, mode: int = 0o666, owner: owners.Owner | None = None
) -> None:
    """Write a small file with `atomic_write`; a tool may name its `owner`."""
    with atomic_write(target, mode) as file:
        owners.give_file(file.fileno(), owner)
        file.write(data)


def make_directory(
    path: Path, mode: int = 0o777, parents_mode: int = 0o777, *, owner: owners.Owner | None = None
) -> None:
    """Make a directory and its parents unless they exist, and sync the name of each new one."""
    if path.is_dir():
        return
    try:
        path.mkdir(mode, exist_ok=True)
    except FileNotFoundError:
        make_directory(path.parent, parents_mode, parents_mode, owner=owner)
        path.mkdir(mode, exist_ok=True)
    owners.give_directory(path, owner)
    sync(path.parent)
