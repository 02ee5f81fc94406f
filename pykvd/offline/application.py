"""Lets the offline tools work on a directory of `pykvd.open`, whose server starts on demand."""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pykvd.common import clocks
from pykvd.common.files import owners
from pykvd.common.formats import NewerFormatError
from pykvd.common.platforms import is_root
from pykvd.common.version import VERSION
from pykvd.daemon.protocol import Files, Hello, OpenError
from pykvd.offline.snapshot_file import RestoreError
from pykvd.store.datadir.directory import Directory

#: Seconds to wait for the server of `pykvd.open` to stop once no program uses it.
STOP_S = 10.0


def is_applications(data_dir: Path) -> bool:
    """Whether `pykvd.open` has used the directory."""
    return os.path.exists(Files(str(data_dir)).lock)


def is_restored_alone(data_dir: Path) -> bool:
    """Whether a data directory was restored with the default peer URLs alone, and never started."""
    # Import late, so that `snapshot restore` loads neither the options nor the archive.
    from pykvd.config.member import DEFAULT_PEER_URLS  # noqa: PLC0415
    from pykvd.server.forming.advice import stored_members  # noqa: PLC0415

    urls = tuple(map(str, DEFAULT_PEER_URLS))
    members = stored_members(Directory.of(data_dir))
    return [(each.started, each.peer_urls) for each in members] == [(False, urls)]


@contextmanager
def application_stopped(data_dir: Path) -> Iterator[Path | None]:
    """Keep `pykvd.open` from opening a data directory during a restore; yield its `wal_dir`.

    Does nothing for a directory that `pykvd.open` has never used. Raises RestoreError if a program
    has the directory open.
    """
    if not is_applications(data_dir):
        yield None
        return
    # Import late, so that other restores load neither the client nor the options.
    from pykvd.daemon.attachment import Attachment  # noqa: PLC0415
    from pykvd.daemon.location import check_owner  # noqa: PLC0415
    from pykvd.daemon.settings import remembered  # noqa: PLC0415

    hello = Hello("application", VERSION)
    attachment = Attachment(str(data_dir), hello)
    files = attachment.files
    owner = owners.owner_for(Path(files.home))
    owners.check_links(map(Path, (files.lock, files.settings)), Path(files.directory), owner)
    with open(files.lock, "r+b") as lock:
        try:
            if not is_root():
                check_owner(files.home)
            deadline = clocks.monotonic() + STOP_S
            attachment.wait_stopped(STOP_S)
            _lock(lock.fileno(), deadline)
            wal_dir = remembered(files, hello).get("wal_dir")
        except TimeoutError:
            raise RestoreError(f"{data_dir} is open: stop its application first") from None
        except (OpenError, NewerFormatError) as error:
            raise RestoreError(f"cannot restore into {data_dir}: {error}") from None
        # The owner of the data directory can set its stored wal_dir to any path, like a symbolic
        # link. So when running as root, refuse a wal_dir that this user does not own.
        if owner and wal_dir and owners.user_of(Path(wal_dir)) != owner.user:
            raise RestoreError(
                f"cannot restore into {data_dir}: its wal_dir {wal_dir} does not belong to user "
                f"{owner.user}: use sudo -u '#{owner.user}'"
            )
        yield Path(wal_dir) if wal_dir else None
        # Remove the files that record the remaining time of the old store's leases: they must not
        # apply to the new store.
        for name in (files.stopped, files.leases):
            Path(name).unlink(missing_ok=True)


def _lock(descriptor: int, deadline: float) -> None:
    """Take the daemon's lock, or raise TimeoutError at the deadline.

    A daemon that is ending holds its lock a moment longer than its socket, so one attempt is not
    enough.
    """
    while clocks.monotonic() < deadline:
        with suppress(BlockingIOError):
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        time.sleep(0.02)
    raise TimeoutError
