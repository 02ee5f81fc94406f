"""Recovery advice for a corrupt data directory, as commands to paste.

A member of a cluster is replaced: with an incomplete log it must not vote. A lone member is
restored, from its own store if that is intact, else from a backup.
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

import lmdb

from pykvd.common.formats import NewerFormatError
from pykvd.server.bootstrap import ForgottenError, directory_of
from pykvd.store.datadir.storage import Identity
from pykvd.store.membership import Member
from pykvd.store.mvcc.environment import Environment, latest
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.pages import check_pages
from pykvd.store.mvcc.tables import MEMBER_TABLE
from pykvd.store.wal import Wal
from pykvd.store.wal.log import SUFFIX
from pykvd.store.wal.record import FrameError, Metadata, NewerRecordError
from pykvd.store.wal.segment import SegmentReader

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from pykvd.common.corruption import DamagedError
    from pykvd.config import Config
    from pykvd.store.datadir.directory import Directory


def advise(config: Config, error: DamagedError, members: Sequence[Member] = ()) -> None:
    """Add the advice for this member to `error`.

    Pass `members` if the store is open, because it cannot be read here then.
    """
    directory = directory_of(config)
    store = _store_file(directory)
    if not members and store:
        members = _read_members(store)
    if isinstance(error, ForgottenError):
        members, own = error.members, f"{error.member.id:x}"
    else:
        own = _member_id(directory, members, _own_urls(config))
    aside, moved = _aside(directory)
    source = ["BACKUP"]
    if store and members and not isinstance(error, ForgottenError | StoreDamagedError):
        source = [str(moved / store.relative_to(directory.member)), "--skip-hash-check"]
    if len(members or config.initial_members or ()) <= 1:
        restore = _restoring(config, source, {config.name: _own_urls(config)})
        what = "the snapshot file BACKUP, if there is one"
        if source != ["BACKUP"]:
            what = "what its store holds"
        error.way_out = f"back to {what}: {_quoted(*aside, restore)}, and start it again"
        return
    others = [each for each in members if f"{each.id:x}" != own]
    endpoints = ",".join(url for each in others for url in each.client_urls)
    replacing = (
        f"export ETCDCTL_ENDPOINTS={shlex.quote(endpoints or 'HOST:2379')}",
        f"pykvctl member remove {own}",
        _typed("pykvctl", "member", "add", config.name, f"--peer-urls={_own_urls(config)}"),
        *aside,
    )
    named = {each.name: ",".join(each.peer_urls) for each in others if each.started}
    named = {**(named or _initial(config)), config.name: _own_urls(config)}
    token = f"--initial-cluster-token={config.initial_cluster_token}-restored"
    restore = _restoring(config, [*source, token], named)
    error.way_out = (
        f"while the other members work: {_quoted(*replacing)}, and start this member with "
        "`--initial-cluster-state=existing` and the `--initial-cluster` that the addition printed; "
        "if the majority is lost for good, on every member and with copies of one file: "
        f"{_quoted(*aside, restore)}, and start it again"
    )


def _initial(config: Config) -> dict[str, str]:
    return {name: ",".join(map(str, urls)) for name, urls in config.initial_members.items()}


def _own_urls(config: Config) -> str:
    return ",".join(map(str, config.initial_advertise_peer_urls))


def _restoring(config: Config, source: list[str], members: dict[str, str]) -> str:
    """The command that restores this member's directory."""
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls.split(","))
    directories = [f"--data-dir={config.data_dir}"]
    if config.wal_dir:
        directories.append(f"--wal-dir={config.wal_dir}")
    return _typed(
        *("pykvctl", "snapshot", "restore", *source, f"--name={config.name}"),
        *(f"--initial-cluster={cluster}", f"--initial-advertise-peer-urls={_own_urls(config)}"),
        *directories,
    )


def _typed(*words: str) -> str:
    """Quote a command for a shell."""
    return shlex.join(words)


def _quoted(*commands: str) -> str:
    return ", ".join(f"`{command}`" for command in commands)


def _aside(directory: Directory) -> tuple[list[str], Path]:
    """Commands that set the data aside, and the new path of the member's folder."""
    kept, kept_log = directory.paths_aside()
    commands = [_typed("mv", str(directory.member), str(kept))] if directory.member.exists() else []
    if directory.has_own_log_directory and directory.wal.exists():
        commands.append(_typed("mkdir", str(kept_log)))
        if Wal.exists(directory.wal):
            segments = f"{shlex.quote(str(directory.wal))}/*{SUFFIX}"
            commands.append(f"mv {segments} {shlex.quote(str(kept_log))}")
    return commands, kept


def _store_file(directory: Directory) -> Path | None:
    newest = latest(directory.db) if directory.db.is_dir() else None
    return newest / "data.mdb" if newest else None


def _read_members(file: Path) -> list[Member]:
    """The members in a store; none if it is corrupt."""
    try:
        check_pages(file)
        environment = Environment(file, readonly=True)
        try:
            return [Member.decode(value) for _, value in environment.table(MEMBER_TABLE)]
        finally:
            environment.close()
    except (OSError, StoreDamagedError, NewerFormatError, lmdb.Error, LookupError, ValueError):
        return []


def _member_id(directory: Directory, members: Sequence[Member], urls: str) -> str:
    """The member's id from its log or else its store; "ID" if neither can be read."""
    for segment in sorted(directory.wal.glob(f"*{SUFFIX}")):
        reader = SegmentReader(segment.read_bytes())
        try:
            reader.read_head()
            _, record = next(reader.records())
            if isinstance(record, Metadata):
                return f"{Identity.decode(record.data).member_id:x}"
        except (FrameError, NewerRecordError, StopIteration, LookupError, TypeError, ValueError):
            continue
    own = (f"{each.id:x}" for each in members if ",".join(each.peer_urls) == urls)
    return next(own, "ID")
