"""Keeps a lone server that has lost its data directory from serving an empty store.

The members of a cluster tell each other of such a loss. A lone server has only its archive.
"""

import asyncio
import os
import shlex
from functools import partial

from pykvd.common.files.directories import path_meant
from pykvd.common.logs import get_logger
from pykvd.common.threads import in_thread
from pykvd.config import Config
from pykvd.server.forming.bootstrap import BootstrapError
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.objects import Archive
from pykvd.store.datadir.storage import Bootstrap
from pykvd.store.membership import cluster_id
from pykvd.store.mvcc.revision_times import EMPTY

#: Seconds for which a start waits for the listing of the archive.
LISTING_TIMEOUT = 5.0

_log = get_logger("bootstrap")


async def check_archive(archive: Archive, bootstrap: Bootstrap, config: Config) -> None:
    """Raise BootstrapError if the archive has keys of the server that would now start empty.

    An archive that cannot be listed in time does not keep the server from starting.
    """
    ids = {bootstrap.identity.cluster_id, cluster_id(each.id for each in bootstrap.members)}
    try:
        async with asyncio.timeout(LISTING_TIMEOUT):
            refusal = await in_thread(partial(_refusal, archive, ids, config))
    except (ArchiveError, TimeoutError) as error:
        text = "cannot look for earlier backups; starting with an empty store"
        _log.warn(text, error=str(error) or "the archive does not answer")
        return
    if refusal:
        raise BootstrapError(refusal)


def _refusal(archive: Archive, cluster_ids: set[int], config: Config) -> str:
    """Return the error for a server with these ids; empty if the archive has no keys of it."""
    catalog = archive.catalog()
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
    flags = f"--data-dir {shlex.quote(os.path.abspath(config.data_dir))}"
    if config.backup_key_file:
        flags += f" --key-file {shlex.quote(os.path.abspath(config.backup_key_file))}"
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
        f"volume. If the data are gone, run {restores}. To start empty instead, run "
        f"{retirements}. If the backups are another server's, give this one its own --backup-to"
    )
