"""Locks a stopped member's directory, so that no server starts on it."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import lmdb

from pykvd.common.files import layout, owners
from pykvd.common.files.oserrors import opening
from pykvd.offline.snapshot_file import RestoreError, opened
from pykvd.store.mvcc.backend.environment import latest
from pykvd.store.wal import DataDirLock, DataDirLockedError

DATA_FILE = "data.mdb"


class OfflineError(Exception):
    """An offline tool cannot work on a member's directory; the text says why, in one line."""


class MissingError(OfflineError):
    """There is no member's directory at the path."""


class InUseError(OfflineError):
    """Another process, probably a server, is using the directory."""


@dataclass(frozen=True, slots=True)
class MemberDirectory:
    """The paths of a member's parts; `store` is the directory of the newest complete data file."""

    path: Path
    wal: Path
    store: Path | None


@dataclass(frozen=True, slots=True)
class Defragmented:
    """The result of an offline defragmentation.

    The sizes of the data file and of its used part are in bytes, and `took` is in nanoseconds.
    """

    path: Path
    size_before: int
    used_before: int
    size: int
    used: int
    took: int


@contextmanager
def stopped_member(data_dir: Path, wal_dir: Path | None = None) -> Iterator[MemberDirectory]:
    """Lock the directory of a member; raises OfflineError if it is in use or has no member."""
    member = data_dir / layout.MEMBER
    try:
        with suppress(FileNotFoundError, NotADirectoryError):
            # Let a missing permission raise here, because `is_dir` may report it as a missing
            # directory.
            member.stat()
        if not member.is_dir():
            raise MissingError(f"stat {member}: no such file or directory")
        from pykvd.store.etcdfiles.log import holds_log  # noqa: PLC0415 - imports protobuf

        if wal_dir and holds_log(wal_dir):
            raise OfflineError(f"--wal-dir={wal_dir} holds the log of etcd, not this member's")
        owner = owners.owner_for(member)
        check_links_in(member, owner)
        lock = DataDirLock(member, owner)
    except DataDirLockedError as error:
        raise InUseError(f"{error}; stop the server first") from None
    except OSError as error:
        raise OfflineError(opening(error)) from None
    with lock:
        db = member / layout.STORE
        yield MemberDirectory(
            member, wal_dir or member / layout.WAL, latest(db) if db.is_dir() else None
        )


def check_links_in(member: Path, owner: owners.Owner | None) -> None:
    """Raise OSError if a symlink in a member's directory leads outside its owner's files.

    Otherwise that user could make a tool that runs as root write anywhere.
    """
    paths = (member, *member.glob("*"), *member.glob("*/*"), *member.glob("db/*/*"))
    owners.check_links(paths, member.parent, owner)


@contextmanager
def unused(path: Path) -> Iterator[Path]:
    """Lock the member that owns a data file, if any; raise InUseError if a server is using it.

    Yields `data_file(path)`.
    """
    file = data_file(path)
    parents = file.absolute().parents
    member = next((each for each in parents if (each / layout.LOCK).is_file()), None)
    if member is None:
        yield file
        return
    owner = owners.owner_for(member)
    owners.check_links((file, member / layout.LOCK), member.parent, owner)
    try:
        lock = DataDirLock(member, owner)
    except DataDirLockedError as error:
        raise InUseError(f"{error}; stop the server first") from None
    with lock:
        yield file


def data_file(path: Path) -> Path:
    """Map etcd's path `member/snap/db` to pykvd's data file; return any other path unchanged."""
    db = path.parent.parent / layout.STORE
    if path.parts[-2:] == ("snap", "db") and not path.exists() and db.is_dir():
        store = latest(db)
        return store / DATA_FILE if store else path
    return path


def defragment(
    member: MemberDirectory,
    started: Callable[[Path, int, int], object],
    warn: Callable[[str], object],
) -> Defragmented:
    """Rewrite the data file without its free pages.

    `started` is called first with the data file, its size and its used part. The old file is
    removed after the new one has replaced it, so that a crash always leaves a complete one. `warn`
    gets a text if the new file stays root's. Raises OfflineError.
    """
    if member.store is None or not (member.store / DATA_FILE).is_file():
        raise MissingError(f"stat {member.path / 'db'}: no such file or directory")
    file = member.store / DATA_FILE
    try:
        with opened(member.store, file.stat().st_size) as environment:
            size_before, used_before = environment.sizes()
            started(file, size_before, used_before)
            began = time.monotonic_ns()
            # Give the defragmented file to the owner of the member's directory, not to the owner of
            # the old file: an earlier release may have left a store that belongs to root.
            owner = owners.owner_for(member.path)
            give = partial(owners.give_directory, owner=owner)
            successor = environment.successor(environment.copy_to, finish=give)
            environment.remove()
    except (RestoreError, lmdb.Error, OSError) as error:
        raise OfflineError(f"{file}: {error}") from None
    size, used = successor.sizes()
    successor.close()
    took = time.monotonic_ns() - began
    if warning := owners.not_given([successor.path], owner, member.path):
        warn(warning)
    return Defragmented(successor.path / DATA_FILE, size_before, used_before, size, used, took)
