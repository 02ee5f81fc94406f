"""Moves unusable data of a member aside, so that it can join as a new one.

Nothing is deleted. If there is such data beside a directory, its cluster exists already: the member
may only join it, and never bootstrap another. A member that was removed on purpose stays out.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.common.corruption import DamagedError
from pykvd.common.files import durable, layout, pinned_paths
from pykvd.common.logs import get_logger
from pykvd.store.datadir.directory import Directory, move_aside

if TYPE_CHECKING:
    from pykvd.config import Config

#: Seconds between checks of whether a member that has left may return.
POLL_INTERVAL = 0.5

_log = get_logger("server")


def may_rejoin(config: Config, reason: BaseException) -> bool:
    """Whether the options allow rejoining as a new member after this error."""
    if config.force_new_cluster:
        # Never rejoin with --force-new-cluster: rejoining moves this member's data away, and that
        # may be the cluster's last copy.
        return False
    if isinstance(reason, DamagedError):
        return config.on_damage == "rejoin" and not reason.is_alone
    return bool(config.join)


async def stay_out(directory: Directory) -> None:
    """If the member has left its cluster, wait until the operator deletes the file that says so.

    Raises LostError.
    """
    path = directory.member / layout.LEFT
    if path.exists():
        _log.warn(
            "this member has left its cluster and stays out; to let it join, delete the file",
            file=path,
        )
    while path.exists():
        pinned_paths.verify(directory.member)
        await asyncio.sleep(POLL_INTERVAL)


def set_aside(directory: Directory, reason: BaseException) -> None:
    """Move the data aside in order to rejoin, and log why. Raises OSError."""
    kept, _ = move_aside(directory)
    _log.warn(
        "set the data of this member aside; joining the cluster as a new one",
        path=directory.member,
        kept_as=kept,
        reason=reason.text if isinstance(reason, DamagedError) else str(reason),
    )


def write_removal_file(directory: Directory, identity: str) -> None:
    """Record which cluster has removed the member, before its data are set aside."""
    durable.write_file(directory.member / layout.WAS_REMOVED, identity.encode())


def removal_files(data_dir: Path) -> list[Path]:
    """Return the files that say that this member was removed and has joined no cluster since."""
    return sorted(data_dir.glob(f"member*/{layout.WAS_REMOVED}"))


def was_set_aside(config: Config) -> bool:
    """Whether this member has set data aside, and so was in a cluster before."""
    return any(Path(config.data_dir).glob(layout.MEMBERS_ASIDE))
