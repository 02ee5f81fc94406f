"""Advice for a member that is corrupt or does not fit its cluster, as commands to paste.

A member of a cluster is replaced: with an incomplete log it must not vote. A lone member is
restored, from its own store if that is intact, else from a backup.
"""

from __future__ import annotations

import shlex
from datetime import UTC, datetime
from pathlib import Path
from threading import Thread
from typing import TYPE_CHECKING

from pykvd.cluster.autopilot.startup_policy import StopCause
from pykvd.common.corruption import FORCE_ADVICE, StaleError
from pykvd.common.files import layout
from pykvd.common.formats import NewerFormatError
from pykvd.server.forming.bootstrap import ForgottenError, directory_of
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.objects import Archive
from pykvd.store.datadir.founding import Identity
from pykvd.store.datadir.known_cluster import KnownCluster, OldCopy
from pykvd.store.membership import Member
from pykvd.store.mvcc.backend.environment import latest, leftovers
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.salvage_reader import SalvageReader
from pykvd.store.mvcc.integrity.verify import check_file
from pykvd.store.mvcc.tables import MEMBER_TABLE
from pykvd.store.wal import Wal
from pykvd.store.wal.log import SUFFIX, segment_paths
from pykvd.store.wal.record import FrameError, Metadata, NewerRecordError
from pykvd.store.wal.segment import SegmentReader

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.cluster.autopilot.reports import MemberState
    from pykvd.common.corruption import DamagedError
    from pykvd.config import Config
    from pykvd.store.datadir.directory import Directory

#: Seconds to wait for the list of backups.
LISTING_S = 10.0
SALVAGE = "to save what is intact in its store as a snapshot, with a list of what is not"
_FROM_SURVIVOR = (
    "if the majority is lost for good, first choose the running member with the highest raft "
    f"index, {FORCE_ADVICE}"
)


def advise(config: Config, error: DamagedError, members: Sequence[Member] = ()) -> None:
    """Add the advice for this member to `error`.

    Pass `members` if the store is open, because it cannot be read here then.
    """
    if isinstance(error, ForgottenError):
        error.way_out = _after_stop(config, error)
        return
    _advise_recovery(config, error, members)
    store = _store_file(directory_of(config))
    if store and (older := [each for each in leftovers(store.parent) if each.name.isdecimal()]):
        error.way_out = (
            f"if {store.parent} is a copy, move it out of {store.parent.parent}, which also holds "
            f"{', '.join(each.name for each in older)}, and start again; otherwise {error.way_out}"
        )


def _advise_recovery(config: Config, error: DamagedError, members: Sequence[Member]) -> None:
    """Add the advice on replacing or restoring a member whose data cannot be used."""
    directory = directory_of(config)
    store = _store_file(directory)
    is_sound = bool(store and not isinstance(error, StoreDamagedError))
    if not members and store:
        members, is_sound = _read_members(store), is_sound and _is_sound(store)
    own = _member_id(directory, members, _own_urls(config))
    if isinstance(error, StaleError) and len(members) > 1:
        error.way_out = f"{_replacing(config, members, own)}; {_FROM_SURVIVOR}"
        return
    aside, moved = _aside(directory)
    kept = str(moved / store.relative_to(directory.member)) if store else ""
    if is_sound and members:
        what = "what its store holds"
        source = ["snapshot", "restore", kept, "--skip-hash-check"]
    else:
        what, source = _newest_backup(config)
    error.is_alone = len(members) == 1
    if len(members or config.initial_members or ()) <= 1 and (members or not config.join):
        restore = _restoring(config, source, {config.name: _own_urls(config)})
        error.way_out = f"back to {what}: {_quoted(*aside, restore)}, and start it again"
        if kept and isinstance(error, StoreDamagedError):
            salvage = _typed("pykvctl", "snapshot", "salvage", kept, "salvaged.db")
            error.way_out += f"; {SALVAGE}: `{salvage}`"
        return
    others = [each for each in members if f"{each.id:x}" != own]
    named = {each.name: ",".join(each.peer_urls) for each in others if each.started}
    if not (named or config.join):
        named = _initial(config)
    named[config.name] = _own_urls(config)
    token = f"--initial-cluster-token={config.initial_cluster_token}-restored"
    restore = _restoring(config, [*source, token], named)
    steps = (
        f"on every member and with copies of one file: {_quoted(*aside, restore)}, "
        "and start it again"
    )
    if len(named) == 1:
        steps = (
            f"stop all members and set the data of each aside: {_quoted(*aside)}; then on one "
            f"member only, since each restore makes a cluster: `{restore}`; start it, and let the "
            "others join it without data"
        )
    replacing = _replacing(config, members, own)
    error.way_out = f"{replacing}; {_FROM_SURVIVOR}; only if no member is sound, {steps}"


def _after_stop(config: Config, error: ForgottenError) -> str:
    """Return the advice for a member that stopped because of what a peer reported.

    A member with data has just responded, so a restore here would make a second cluster.
    """
    members = error.witness.members
    other = error.member
    directory = directory_of(config)
    if error.cause is StopCause.REMOVED:
        own = _listed(config, members)
        purpose = f"it has been added again as {own.id:x}" if own else "to add it again"
        return f"{purpose}: {_entering(config, members, own)}"
    if error.cause is StopCause.DUPLICATE:
        # If the other member was reached at URLs that differ from its recorded peer URLs, advise
        # updating them first. A restore without cluster flags records localhost, where a joining
        # member would not find it.
        urls = dict(error.witness.addresses).get(other.id, other.peer_urls)
        update = _update(other, ",".join(urls)) if urls and urls != other.peer_urls else ""
        own = _listed(config, [each for each in members if each != other])
        steps = _entering(config, members, own, update)
        return f"leave {other.name} as it is, and add this member to it: {steps}"
    if error.cause is StopCause.CLONE:
        return (
            f"to add this machine as a new member, with a --name of its own: "
            f"{_entering(config, members, None)}; to make it a separate cluster, give it its own "
            f"--join and --backup-to, {FORCE_ADVICE}"
        )
    otherwise = _FROM_SURVIVOR
    if error.cause is StopCause.OLD_COPY:
        otherwise += (
            "; only to keep this member's data instead, and lose what the others have: stop them, "
            "do that here, and add them without data"
        )
    if error.cause is StopCause.RESTORED:
        memory = OldCopy if OldCopy(directory.member).path.exists() else KnownCluster
        forget = _typed("rm", str(memory(directory.member).path))
        otherwise = (
            "only to take all members back to the backup, and lose all later writes: stop the "
            f"others, `{forget}`, start this member, and add them to it without data"
        )
    return f"{_replacing(config, members, f'{other.id:x}')}; {otherwise}"


def after_mismatch(config: Config, members: Sequence[Member]) -> str:
    """Explain why the cluster of `members` did not let this member join, and what to do."""
    own = _listed(config, members)
    steps = _entering(config, members, own)
    if own:
        return f"the cluster lists this member as {own.id:x}; way out: {steps}"
    text = f"the cluster has no member at {_own_urls(config)}; way out: "
    for each in members:
        which = f"if {each.id:x} at {','.join(each.peer_urls)}"
        if not each.started:
            moved = each._replace(peer_urls=tuple(_own_urls(config).split(",")))
            after = [moved if other is each else other for other in members]
            moving = _entering(config, after, moved, _update(each, *moved.peer_urls))
            text += f"{which}, which has never run, is meant to be this one: {moving}; otherwise "
        elif each.name == config.name:
            replacing = _entering(config, members, each)
            text += f"{which}, of this name, is gone: {replacing}; otherwise "
    return text + steps


def beside_cluster(config: Config, other: MemberState, *, has_keys: bool) -> dict[str, str]:
    """Return the log fields for a member that finds another cluster at its peers' addresses."""
    own = _listed(config, other.members)
    state = "is not in it" if not own else "has run in it" if own.started else "has yet to join it"
    causes = "was first started without --initial-cluster-state=existing, or with another"
    steps = f"stop this member, {_entering(config, other.members, own)}"
    if own and own.started:
        causes = f"has a wrong or emptied --data-dir, and {causes}"
    if has_keys:
        causes = "was restored without the others, or from another file, or began with another"
        source = ["snapshot", "restore", "BACKUP", "--replace"]
        restore = _restoring(config, source, _initial(config))
        steps = (
            f"to keep that cluster's keys and give up this member's: {steps}; only to keep those "
            "of a backup instead: stop all members, and restore one file on each, with its own "
            f"name, URL and directory: `{restore}`"
        )
    return {
        "found": f"this member {state}",
        "likely": f"this member {causes} --initial-cluster or --initial-cluster-token",
        "way_out": steps,
    }


def beside_other_data(config: Config, own: MemberState, others: Sequence[MemberState]) -> str:
    """Return advice for a founding member whose initial data differs from the other founders'.

    No way gives up a member's data for a store that has never held any.
    """
    holders = [each for each in others if not _began_empty(each)]
    serving = next((each for each in others if each.has_data), None)
    ways = []
    if not (_began_empty(own) and holders):
        ways.append(f"to keep this member's data: {_spreading_own_data(config)}")
    if serving:
        steps = _entering(config, serving.members, _listed(config, serving.members))
        loss = "" if _began_empty(own) else ", and give up this member's"
        ways.append(
            f"the others already serve clients. To keep their data{loss}: stop this member, {steps}"
        )
    elif holders:
        ways.append(
            f"to keep the data of {', '.join(holders[0].urls)}: leave that member's directory as "
            "it is, stop this member, restore the same backup here with the same flags and "
            "--replace, and start it again. Without a backup, follow the log of that member"
        )
    return "; ".join(ways)


def _began_empty(member: MemberState) -> bool:
    return member.initial_data is not None and member.initial_data.is_empty


def _spreading_own_data(config: Config) -> str:
    """Return the operator's steps that give the other founding members this member's data."""
    force = _typed("touch", str(Path(config.data_dir) / layout.FORCE_ONCE))
    return (
        "stop the other members, restore the same backup on each with the same flags and "
        "--replace, and start them again. Without a backup, as after migrate-from: stop the other "
        f"members, move their data directories away, `{force}`, restart this member, and add the "
        "others to it without data"
    )


def beside_successor(config: Config, other: MemberState) -> str:
    """Explain that `other` used --force-new-cluster, and how to keep the new or the old cluster."""
    joining = f"stop this member, {_entering(config, other.members, None)}"
    back = ""
    if config.join:
        directory = directory_of(config)
        kept, _ = directory.paths_aside()
        joining = f"unless it rejoins by itself, {joining}"
        back = f" (if this member has rejoined, {kept} must first replace {directory.member})"
    return (
        f"{other.describe()} has forced a new cluster; way out: to keep that cluster, and lose "
        f"the writes that it lacks: {joining}; to keep this member's cluster instead: stop the "
        "members of the other, move their data directories away, and start the members of this "
        f"one on their data{back}"
    )


def _listed(config: Config, members: Sequence[Member]) -> Member | None:
    """Find the entry of `members` that has one of this member's peer URLs."""
    own = set(map(str, config.initial_advertise_peer_urls))
    return next((each for each in members if own.intersection(each.peer_urls)), None)


def _update(member: Member, *urls: str) -> str:
    return _typed("pykvctl", "member", "update", f"{member.id:x}", f"--peer-urls={','.join(urls)}")


def _replacing(config: Config, members: Sequence[Member], own: str) -> str:
    """Return the steps that replace the member with the id `own` in a working cluster."""
    if config.join:
        aside, _ = _aside(directory_of(config))
        steps = f"{_quoted(*aside)}, and start it again: --join replaces the old member"
    else:
        others = [each for each in members if f"{each.id:x}" != own]
        steps = _entering(config, others, None, f"pykvctl member remove {own}")
    return f"while the other members work: {steps}"


def _entering(config: Config, members: Sequence[Member], own: Member | None, *first: str) -> str:
    """Return the steps by which this member joins the cluster of `members` without data.

    They begin with the commands `first`. `own` is this member's entry in that cluster, if any.
    """
    aside, _ = _aside(directory_of(config))
    if config.join:
        return f"{_quoted(*aside)}, and start it again"
    calls = [*filter(None, first)]
    others = [each for each in members if each != own]
    if own and not own.started:
        names = {each: each.name or f"{each.id:x}" for each in others} | {own: config.name}
        listed = ",".join(f"{name}={url}" for each, name in names.items() for url in each.peer_urls)
        then = f"`{_typed(f'--initial-cluster={listed}')}`"
    else:
        if own:
            calls.append(f"pykvctl member remove {own.id:x}")
        add = ["pykvctl", "member", "add", config.name, f"--peer-urls={_own_urls(config)}"]
        then = "the `--initial-cluster` that the addition printed"
        if sum(not each.is_learner for each in others) == 1:
            add.append("--learner")  # a second voter would stop all writes until it runs
            then += "; when it runs, `pykvctl member promote ID` with the ID that it printed"
        calls.append(_typed(*add))
    if calls:
        urls = ",".join(url for each in others for url in each.client_urls)
        calls.insert(0, f"export ETCDCTL_ENDPOINTS={shlex.quote(urls or 'HOST:2379')}")
    start = f"start this member with `--initial-cluster-state=existing` and {then}"
    return f"{_quoted(*calls, *aside)}, and {start}" if calls or aside else start


def _initial(config: Config) -> dict[str, str]:
    return {name: ",".join(map(str, urls)) for name, urls in config.initial_members.items()}


def _own_urls(config: Config) -> str:
    return ",".join(map(str, config.initial_advertise_peer_urls))


def _restoring(config: Config, source: list[str], members: dict[str, str]) -> str:
    """Build the `pykvctl` command that restores this member's directory from `source`."""
    cluster = ",".join(f"{name}={url}" for name, urls in members.items() for url in urls.split(","))
    directories = [f"--data-dir={config.data_dir}"]
    if config.wal_dir:
        directories.append(f"--wal-dir={config.wal_dir}")
    return _typed(
        *("pykvctl", *source, f"--name={config.name}"),
        *(f"--initial-cluster={cluster}", f"--initial-advertise-peer-urls={_own_urls(config)}"),
        *directories,
    )


def _typed(*words: str) -> str:
    """Quote a command for a shell."""
    return shlex.join(words)


def _quoted(*commands: str) -> str:
    return ", ".join(f"`{command}`" for command in commands)


def _aside(directory: Directory) -> tuple[list[str], Path]:
    """Return the commands that move the member's data aside, and its folder's new path."""
    kept, kept_log = directory.paths_aside()
    commands = [_typed("mv", str(directory.member), str(kept))] if directory.member.exists() else []
    if directory.has_own_log_directory and directory.wal.exists():
        commands.append(_typed("mkdir", str(kept_log)))
        if Wal.exists(directory.wal):
            segments = f"{shlex.quote(str(directory.wal))}/{'?' * 16}-{'?' * 16}{SUFFIX}"
            commands.append(f"mv {segments} {shlex.quote(str(kept_log))}")
    return commands, kept


def stored_members(directory: Directory) -> list[Member]:
    """Read the cluster's members from a data directory; none if its store is unreadable."""
    return _read_members(file) if (file := _store_file(directory)) else []


def _store_file(directory: Directory) -> Path | None:
    newest = latest(directory.db) if directory.db.is_dir() else None
    return newest / "data.mdb" if newest else None


def _read_members(file: Path) -> list[Member]:
    """Read the cluster's members from a store's file; none if their table is corrupt."""
    try:
        with file.open("rb") as source:
            tables = SalvageReader(file, source.fileno(), file.stat().st_size).tables
        return [Member.decode(value) for value in tables.get(MEMBER_TABLE, {}).values()]
    except (OSError, StoreDamagedError, LookupError, TypeError, ValueError):
        return []


def _is_sound(file: Path) -> bool:
    try:
        check_file(file)
    except (OSError, StoreDamagedError, NewerFormatError):
        return False
    return True


def _newest_backup(config: Config) -> tuple[str, list[str]]:
    """Return a description of the newest backup, and the `pykvctl` arguments that restore it."""
    if not config.backup_to:
        return "the snapshot file BACKUP, if there is one", ["snapshot", "restore", "BACKUP"]
    words = ["backup", "restore", config.backup_to, "--latest"]
    if config.backup_key_file:
        words.append(f"--key-file={config.backup_key_file}")
    found = [f"which was not listed within {LISTING_S:g} s"]
    # List the backups in a daemon thread, so that an object store that does not respond cannot keep
    # the process from exiting.
    listing = Thread(target=lambda: found.append(_describe_newest(config)), daemon=True)
    listing.start()
    listing.join(LISTING_S)
    return f"the newest backup in {config.backup_to}, {found[-1]}", words


def _describe_newest(config: Config) -> str:
    try:
        plan = Archive.open(config.backup_to).catalog().plan()
    except (ArchiveError, OSError) as error:
        return f"if there is one ({error})"
    newest = plan.logs[-1] if plan.logs else plan.snapshot
    made = datetime.fromtimestamp(newest.until // 10**9, UTC)
    return f"revision {newest.last} of {made:%Y-%m-%dT%H:%M:%SZ}"


def _member_id(directory: Directory, members: Sequence[Member], urls: str) -> str:
    """Read the member's id from its log or else its store; "ID" if neither can be read."""
    for segment in segment_paths(directory.wal):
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
