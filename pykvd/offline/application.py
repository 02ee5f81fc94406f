"""What the offline tools must know of a directory of `pykvd.open`."""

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
from pykvd.config.member import DEFAULT_PEER_URLS
from pykvd.daemon.location import check_owner
from pykvd.daemon.protocol import Files, Hello, OpenError
from pykvd.daemon.settings import remembered
from pykvd.offline.snapshot_file import RestoreError
from pykvd.store.datadir.directory import Directory

#: Seconds that a server without users may take to stop.
STOP_S = 10.0


def is_applications(data_dir: Path) -> bool:
    """Whether `pykvd.open` has used the directory."""
    return os.path.exists(Files(str(data_dir)).lock)


def is_restored_alone(data_dir: Path) -> bool:
    """Whether it was restored without a cluster's flags, and no server has run on it since."""
    from pykvd.server.advice import stored_members  # noqa: PLC0415 - imports the archive

    urls = tuple(map(str, DEFAULT_PEER_URLS))
    members = stored_members(Directory.of(data_dir))
    return [(each.started, each.peer_urls) for each in members] == [(False, urls)]


@contextmanager
def application_stopped(data_dir: Path) -> Iterator[Path | None]:
    """Keep `pykvd.open` waiting while the store is replaced; yields its `wal_dir`.

    Does nothing for other directories. Raises RestoreError if the directory is open.
    """
    if not is_applications(data_dir):
        yield None
        return
    from pykvd.daemon.attachment import Attachment  # noqa: PLC0415 - imports the client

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
        # The user's settings can point anywhere, as a link can.
        if owner and wal_dir and owners.user_of(Path(wal_dir)) != owner.user:
            raise RestoreError(
                f"cannot restore into {data_dir}: its wal_dir {wal_dir} does not belong to user "
                f"{owner.user}: use sudo -u '#{owner.user}'"
            )
        yield Path(wal_dir) if wal_dir else None
        for name in (files.stopped, files.leases):  # they count for the old store's leases
            Path(name).unlink(missing_ok=True)


def _lock(descriptor: int, deadline: float) -> None:
    """A daemon that ends has its lock a moment longer than its socket. Raises TimeoutError."""
    while clocks.monotonic() < deadline:
        with suppress(BlockingIOError):
            return fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        time.sleep(0.02)
    raise TimeoutError
