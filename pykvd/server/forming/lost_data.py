"""Keeps a lone server, or a cluster of --join, that has lost all data from serving an empty store.

While one member has data, it tells the others of their loss. After that only the archive can.
"""

import os
import shlex
from collections.abc import Callable
from functools import partial

from pykvd.common.files.directories import path_meant
from pykvd.common.logs import get_logger
from pykvd.common.threads import in_thread
from pykvd.config import Config
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.revision_times import EMPTY

_WAITING = "waiting for the listing of --backup-to, to learn whether this server has lost its data"
_SECOND_STORE = "give this one its own --backup-to, or its own --initial-cluster-token"

_log = get_logger("bootstrap")


async def check_archive(
    archive: Archive, cluster_ids: set[int], config: Config, on_wait: Callable[[str], None]
) -> None:
    """Raise BootstrapError unless the backup archive shows that the server may start empty.

    `cluster_ids` are the IDs under which the archive may know this server. Listing the archive may
    take long, so `on_wait` first gets a text that says what the server is waiting for.
    """
    _log.info(_WAITING)
    on_wait(_WAITING)
    try:
        refusal = await in_thread(partial(_refusal, archive, cluster_ids, config))
    except ArchiveError as error:
        refusal = (
            f"{config.data_dir} has no data, and --backup-to cannot be listed to show that this "
            f"server is new: {error}; way out: check --data-dir, and the archive's address and "
            "credentials. A new server can also start once without --backup-to. If another store "
            f"archives there too, {_SECOND_STORE}"
        )
    if refusal:
        raise BootstrapError(refusal)


def _refusal(archive: Archive, cluster_ids: set[int], config: Config) -> str:
    """Return why a server without data must not start, or "" if no backup has keys that it lost."""
    catalog = archive.catalog()
    if not catalog.timelines:
        archive.check_writable()
    succession = catalog.succession
    lost = [
        each
        for each in succession.successors(succession.with_cluster_ids(cluster_ids))
        if each.newest.last > EMPTY and not succession.is_retired(each)
    ]
    if not lost:
        return ""
    place = config.backup_to
    place = shlex.quote(place if "://" in place else os.path.abspath(path_meant(place)))
    flags = shlex.join(_restore_flags(config))
    then = ", and start this member again; the others join it" if config.join else ""
    restores = " or ".join(
        f"`pykvctl backup restore {place} --latest --timeline {each.id.short} {flags}`"
        for each in lost
    )
    retirements = " and ".join(
        f"`pykvctl backup retire {place} --timeline {each.id.short}`" for each in lost
    )
    return (
        f"{config.data_dir} has no data, but --backup-to has backups of this server: timeline "
        f"{' and '.join(map(catalog.describe, lost))}; way out: check --data-dir, and mount its "
        f"volume. If the data are gone, run {restores}{then}. To start empty instead, run "
        f"{retirements}. If the backups are another server's, {_SECOND_STORE}"
    )


def _restore_flags(config: Config) -> list[str]:
    """Return the flags with which `pykvctl backup restore` makes this server's data directory."""
    flags = ["--data-dir", os.path.abspath(config.data_dir)]
    if config.wal_dir:
        flags += ["--wal-dir", os.path.abspath(config.wal_dir)]
    if config.backup_key_file:
        flags += ["--key-file", os.path.abspath(config.backup_key_file)]
    if config.join:
        urls = [str(url) for url in config.initial_advertise_peer_urls]
        flags += ["--name", config.name, "--initial-advertise-peer-urls", ",".join(urls)]
        flags += ["--initial-cluster", ",".join(f"{config.name}={url}" for url in urls)]
        flags += ["--initial-cluster-token", config.initial_cluster_token]
    return flags
