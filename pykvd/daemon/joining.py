"""Keeps a store that began alone from serving beside the cluster that its `Config` names."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

from pykvd.common.logs import get_logger
from pykvd.daemon.protocol import OpenError
from pykvd.net.listening import check_free
from pykvd.raft import EntryKind
from pykvd.server.forming.bootstrap import directory_of
from pykvd.server.maintenance import open_archive
from pykvd.store.apply.commands import Command, decode_commands
from pykvd.store.datadir.directory import State, move_aside
from pykvd.store.datadir.storage import Storage, open_storage
from pykvd.store.mvcc import tables

if TYPE_CHECKING:
    from pathlib import Path

    from pykvd.common.files.pinned_paths import Pins
    from pykvd.config import Config
    from pykvd.server.running import RunningMember

_WRITTEN = (tables.LEASE_TABLE, tables.USER_TABLE, tables.ROLE_TABLE, tables.REMOVED_TABLE)

_log = get_logger("daemon")


def drop_unwritten(config: Config, pins: Pins) -> None:
    """Remove a never-written single-member store, so that the member can enter a cluster anew."""
    directory = directory_of(config).pinned_by(pins)
    has_others = config.join or config.discovers or len(config.initial_members) > 1
    if not has_others or directory.examine().state is not State.WHOLE:
        return
    storage = open_storage(
        directory.member.parent,
        directory.wal,
        bootstrap=None,
        sync=True,
        post=lambda _: None,
        on_failure=lambda _: None,
    )
    try:
        if _was_written(storage):
            return
    finally:
        storage.close()
    _check_start(config, directory.member.parent)
    for path in move_aside(directory):
        shutil.rmtree(path, ignore_errors=True)
    _log.info("dropped a store that never had a write, to join the cluster")


def _check_start(config: Config, data_dir: Path) -> None:
    """Raise for the usual mistakes in `config` now, before the old store is removed."""
    if not config.socket_reuse_port:
        check_free((*config.listen_peer_urls, *config.listen_client_urls))
    open_archive(config)
    if not config.needs_no_tls:
        from pykvd.net.tls.configured import member_tls  # noqa: PLC0415 - needs ssl

        member_tls(config, data_dir)


def _was_written(storage: Storage) -> bool:
    table = storage.backend.table
    unapplied = [e for e in storage.replay.entries if e.index > storage.applied[0] and e.data]
    return (
        storage.store.revision > 1
        or storage.conf_state.members() != (storage.identity.member_id,)
        or any(map(table, _WRITTEN))
        or any(key.startswith(tables.QUOTA_KEY) for key, _ in table(tables.META_TABLE))
        or any(each.kind == EntryKind.CONF_CHANGE for each in unapplied)
        or any(
            command not in {Command.PUBLISH, Command.LEVEL}
            for each in unapplied
            for command, *_ in decode_commands(each.data)
        )
    )


def separation(member: RunningMember, directory: str) -> OpenError | None:
    """Return an error if a single-member store finds another cluster at its peers' URLs."""
    node = member.node
    if not node or not node.event_log.joinable:
        return None
    if len(node.local.membership.members) > 1 or node.local.membership.removed:
        return None
    option = node.event_log.listing_flag.removeprefix("--").replace("-", "_")
    return OpenError(
        f"it has a store of its own, and {option} reaches another cluster at "
        f"{', '.join(node.event_log.joinable)}; stores are never merged. To join, stop its "
        f"users and move {directory} away; `pykvctl export` and `import` can copy its keys"
    )
