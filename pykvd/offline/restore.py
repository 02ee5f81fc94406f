"""Makes a member's directory from a snapshot of pykvd or etcd, or from that of a stopped etcd.

Each member of the new cluster is restored from the same file. Everything of the old cluster is kept
except its members and the alarm CORRUPT: keys with their history, leases, users, roles and the
alarm NOSPACE. Texts of errors are etcd's.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from pykvd.common.files import durable, layout, owners
from pykvd.common.files.directories import data_dir_meant, foreign_folder, path_meant
from pykvd.common.files.oserrors import naming
from pykvd.config.urls import parse_members, parse_urls
from pykvd.config.values import quote
from pykvd.offline.application import application_stopped, is_applications
from pykvd.offline.directory import check_links_in
from pykvd.offline.replaced import record_replaced
from pykvd.offline.reporting import Progress, RestoreReport
from pykvd.offline.revision_bump import (
    Bump,
    amount_beyond,
    mark_restored,
    raise_revision,
    usual_amount,
)
from pykvd.offline.snapshot_file import (
    RestoreError,
    SnapshotHash,
    SnapshotStatus,
    check_store,
    opened,
    opened_after_check,
    revision_of,
    snapshot_hash,
    snapshot_status,
)
from pykvd.offline.snapshot_import import fill_from_snapshot
from pykvd.offline.trimming import trim
from pykvd.pb.rpc_pb2 import CORRUPT
from pykvd.server.forming.initial_cluster import BootstrapError, check_named, new_cluster
from pykvd.server.forming.peer_urls import look_up, same_listeners
from pykvd.store.archive import PARENT_KEY
from pykvd.store.datadir.directory import Directory, State, move_aside
from pykvd.store.datadir.disk_errors import system_errors
from pykvd.store.datadir.founding import CLUSTER_KEY, Bootstrap, bootstrap_again
from pykvd.store.etcdfiles.bolt.reader import is_etcd
from pykvd.store.membership import cluster_id
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.gaps import SMALLEST_BUMP
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    MEMBER_TABLE,
    META_TABLE,
    MIGRATION_ENDED,
    MIGRATION_KEY,
    REMOVED_TABLE,
)
from pykvd.store.wal import DataDirLockedError, WalFailed

__all__ = [
    "RestoreError",
    "SnapshotHash",
    "SnapshotStatus",
    "Target",
    "UsageError",
    "has_store",
    "make_member",
    "opened",
    "restore",
    "restored_cluster_id",
    "snapshot_hash",
    "snapshot_status",
    "usual_bump",
]

_REVISION_MAX = (1 << 63) - 1

Warn = Callable[[str], object]


class UsageError(RestoreError):
    """The options of a restore contradict each other."""


@dataclass(frozen=True, kw_only=True)
class Target:
    """The options of a restore: the new member's name, its cluster, and its directories."""

    name: str = "default"
    """The member's name."""
    initial_cluster: str = "default=http://localhost:2380"
    """`name=peer URL` of every member of the new cluster, with commas."""
    initial_cluster_token: str = "etcd-cluster"  # noqa: S105  # no secret
    """Tells the new cluster from others with the same members."""
    initial_advertise_peer_urls: str = "http://localhost:2380"
    """The member's own peer URLs, with commas."""
    data_dir: Path
    """The data directory to make."""
    wal_dir: Path | None = None
    """The directory of the log, if it is not in `data_dir`."""
    replaces: bool = False
    """Whether a stopped member in `data_dir` is set aside, instead of being refused."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "data_dir", Path(data_dir_meant(self.data_dir)))
        if self.wal_dir:
            object.__setattr__(self, "wal_dir", Path(path_meant(self.wal_dir)))

    @property
    def wal(self) -> Path:
        """The directory of the log."""
        return self.wal_dir or self.data_dir / layout.MEMBER / layout.WAL


def _is_alone(target: Target) -> bool:
    return len(parse_members(target.initial_cluster)) == 1


def has_store(target: Target) -> bool:
    """Whether the target holds a member's store or log, whole or not."""
    return Directory.of(target.data_dir, target.wal_dir).examine().state is not State.EMPTY


def _silent(message: str, **fields: object) -> None:
    """The default callback for reports and warnings, which ignores them."""


def restore(
    snapshot: Path,
    target: Target,
    *,
    from_wal_dir: Path | None = None,
    skip_hash_check: bool = False,
    skip_v2: bool = False,
    bump_revision: int | None = None,
    mark_compacted: bool = False,
    report: RestoreReport = _silent,
    progress: Progress = lambda _done, _total: None,
    warn: Warn = _silent,
    how_to_bump: str = "--bump-revision {}",
) -> Bootstrap:
    """Make the data directory of one member of a new cluster; returns its bootstrap state.

    `snapshot` is a file, or the data directory of a stopped etcd; then `from_wal_dir` is the
    directory of its log, if that is separate, and `skip_v2` leaves its v2 keys behind.

    `bump_revision` is added to the newest revision: by default `usual_bump`, but 0 in a
    migration, that is for a directory of etcd, or a file of etcd unless `target` replaces. Clients
    of the old cluster may have seen revisions after the snapshot's. Revisions that are jumped over
    count as compacted, so those clients' watches are cancelled instead of missing events. Except
    in a migration or with the amount 0, the revision rises again when the cluster
    starts. `mark_compacted` also discards the snapshot's history. `warn` gets a text if `target`
    was to replace a store but had none, if revisions of the replaced store will be used again, or
    if the new files belong to root; for `how_to_bump` see `make_member`.

    The directory is created atomically. Raises RestoreError, OSError.
    """
    is_too_small = 0 < (bump_revision or 0) < SMALLEST_BUMP
    if (not bump_revision) if mark_compacted else is_too_small:
        raise UsageError("--mark-compacted required if --revision-bump > 0")

    def fill(store: Path) -> Bump:
        usual = 0
        is_migration = True
        if snapshot.is_dir():
            from pykvd.offline.store_import import fill_from_member  # noqa: PLC0415 - slow to import

            alone = _is_alone(target)
            fill_from_member(
                snapshot, from_wal_dir, store, progress, report, warn, skip_v2=skip_v2, alone=alone
            )
            check_store(store)
        else:
            fill_from_snapshot(snapshot, store, progress, skip_hash_check=skip_hash_check)
            with opened_after_check(store) as environment:
                # Remove the entry that names the archive timeline from which the saved store was
                # once restored. The new store comes from a snapshot file, not from that archive.
                environment.write([], [], {(META_TABLE, PARENT_KEY): None})
                # With --replace, a file of etcd is a backup like any other. What the directory
                # holds must not matter, because all members must raise the revision alike.
                is_migration = is_etcd(snapshot) and not target.replaces
                if bump_revision is None and not is_migration:
                    usual = usual_bump(target, environment, revision_of(environment))
        return Bump(bump_revision or usual, mark_compacted, is_final=is_migration)

    return make_member(
        target,
        fill,
        source=str(snapshot),
        report=report,
        warn=warn,
        how_to_bump=how_to_bump,
        fill_checks=True,
    )


def usual_bump(target: Target, store: Environment, revision: int, archived: int = 0) -> int:
    """The amount by which a restore raises `store`, which is at `revision`, by default.

    The new cluster begins above `archived`, the highest revision in the backup archive. If the
    restore replaces the store of a single-member cluster, it also begins above that store.
    With several members the replaced stores are ignored: their revisions may differ, and all
    members must raise the revision by the same amount.
    """
    used = archived
    if target.replaces and _is_alone(target):
        from pykvd.offline.last_revision import last_revision  # noqa: PLC0415 - slow to import

        used = max(used, last_revision(target.data_dir, target.wal_dir).number)
    return usual_amount(store, revision, used, alone=_is_alone(target))


def make_member(
    target: Target,
    fill: Callable[[Path], Bump],
    *,
    source: str,
    report: RestoreReport = _silent,
    warn: Warn = _silent,
    how_to_bump: str = "--bump-revision {}",
    fill_checks: bool = False,
    if_missing: bool = False,
) -> Bootstrap:
    """Create a restored member's data directory; the callback `fill` writes its store.

    `fill` gets the directory for the store, and returns how to raise the revision.
    `source` names the data's origin for `report`. `how_to_bump` is how the caller's user asks for a
    higher revision, with `{}` for the amount. `fill_checks` says that `fill` ends with
    `check_store`, which is then not repeated. With `if_missing` the directory may hold other files
    than a store, as it may for a start.
    """

    def fill_and_check(store: Path) -> Bump:
        bump = fill(store)
        if not fill_checks:
            check_store(store)
        return bump

    with application_stopped(target.data_dir) as wal_dir, naming(target.data_dir):
        target = replace(target, wal_dir=target.wal_dir or wal_dir)
        owner = _owner_of(target.data_dir)
        check_links_in(target.data_dir / layout.MEMBER, owner)
        is_inside = target.wal.absolute().is_relative_to(target.data_dir.absolute())
        owners.check_links([target.wal], target.data_dir if is_inside else target.wal, owner)
        try:
            return _make(
                target, fill_and_check, source, report, warn, how_to_bump, if_missing=if_missing
            )
        # Raise the underlying system error, which says what is lacking, such as space or a
        # permission.
        except WalFailed as error:
            with naming(target.wal):
                raise error.__cause__ or error from None


def _make(
    target: Target,
    fill: Callable[[Path], Bump],
    source: str,
    report: RestoreReport,
    warn: Warn,
    how_to_bump: str,
    *,
    if_missing: bool,
) -> Bootstrap:
    bootstrap = _bootstrap(target)
    if if_missing:
        _clear_leftovers(target, report)
    else:
        _check_vacant(target)
    fields = {
        "path": source,
        "wal_dir": str(target.wal),
        "data_dir": str(target.data_dir),
        "snap_dir": str(target.data_dir / layout.MEMBER / layout.STORE),
    }
    report("restoring snapshot", **fields)
    owner = _owner_of(target.data_dir)
    member_path = target.data_dir / layout.MEMBER
    made = [_first_missing(each) for each in (member_path, target.wal_dir) if each]
    with _appearing(target, owner) as (member_dir, wal_dir), system_errors(member_dir):
        store = member_dir / layout.STORE / "1"
        bump = fill(store)
        with opened_after_check(store) as environment:
            report("Trimming membership information from the backend...")
            _lift_corrupt(environment, report)
            _forget_ended_migration(environment)
            record_replaced(environment, target.data_dir if target.replaces else None)
            revision = revision_of(environment)
            if revision + bump.amount > _REVISION_MAX:
                raise UsageError(f"revision {revision} cannot be bumped by {bump.amount}")
            if bump.amount:
                raise_revision(environment, revision, bump, report)
            first = mark_restored(
                environment, revision + bump.amount, bump, alone=_is_alone(target)
            )
            number = restored_cluster_id(bootstrap, environment, revision_of(environment))
            trim(environment, report)
        bootstrap = bootstrap._replace(identity=bootstrap.identity._replace(cluster_id=number))
        # The commit in `bootstrap_again` syncs the whole data file, so the callback `fill`, which
        # wrote the file, need not sync it.
        bootstrap_again(Directory(member_dir, wal_dir), bootstrap, sync=True)
        durable.sync(store)
        for member in bootstrap.members:
            report(
                "added member",
                cluster_id=f"{bootstrap.identity.cluster_id:x}",
                local_member_id=f"{bootstrap.identity.member_id:x}",
                added_peer_id=f"{member.id:x}",
                added_peer_peer_urls=list(member.peer_urls),
                added_peer_is_learner=member.is_learner,
            )
        # Change the owner recursively, starting at the temporary parent directories. Starting below
        # them would follow a symlink that someone has put in a parent's place.
        if not wal_dir.is_relative_to(member_dir):
            owners.give_directory(wal_dir.parent, owner)
        owners.give_directory(member_dir.parent, owner)
        warning = ""
        log_warning = ""
        if target.replaces:
            warning = _nothing_replaced(target) or _reuse(target, revision, first, how_to_bump)
            # The old data is set aside last, so that a bad backup changes nothing.
            log_warning = _moved_log(target)
            _move_old_data(target, report)
    report("restored snapshot", **fields)
    for text in filter(None, (warning, log_warning, owners.not_given([member_path], owner, *made))):
        warn(text)
    return bootstrap


def _first_missing(path: Path) -> Path:
    """The topmost directory that must be made for `path`, or else `path`."""
    return next((each for each in reversed(path.parents) if not os.path.exists(each)), path)


def _owner_of(data_dir: Path) -> owners.Owner | None:
    """The user who should own the restored member: the owner of the files that it replaces.

    The data directory's own owner counts last, because a mounted volume may belong to root.
    """
    earlier = sorted(data_dir.glob(layout.MEMBERS_ASIDE), key=os.path.getctime, reverse=True)
    parts = (data_dir / layout.MEMBER, data_dir / layout.DAEMON, *earlier)
    return owners.owner_for(next((each for each in parts if each.exists()), data_dir))


def _nothing_replaced(target: Target) -> str:
    """Return a warning if --replace found no data to replace, as when the path is mistyped."""
    if has_store(target):
        return ""
    return (
        f"replaced nothing: {target.data_dir.absolute()} held no member. If you meant to replace "
        "a member's data, restore again into the directory that it uses"
    )


def _moved_log(target: Target) -> str:
    """Return a warning if the restore takes the log off the disk to which a symlink has led."""
    directory = Directory.of(target.data_dir, target.wal_dir)
    if not (directory.wal.is_relative_to(directory.member) and directory.has_own_log_directory):
        return ""
    disk = directory.wal.resolve()
    old = disk / directory.paths_aside()[1].name
    return (
        f"the log was reached through a symlink: the old log is in {old}, and the new log in "
        f"{directory.wal}, on the disk of the data. Before you start the member, you can move the "
        f"new log's files to {disk}, and make the symlink again"
    )


def _reuse(target: Target, revision: int, first: int, how_to_bump: str) -> str:
    """A warning if a cluster that begins at `first` repeats revisions of the replaced store.

    `revision` is that of the backup.
    """
    from pykvd.offline.last_revision import last_revision  # noqa: PLC0415 - slow to import

    old = last_revision(target.data_dir, target.wal_dir)
    if old.number > first and old.has_served:
        found = f"the replaced store had revisions up to {old.number}"
        if old.unreadable:
            found += ", or later ones"
    elif old.unreadable and first == revision:
        found = f"the replaced {old.unreadable} cannot be read, so its revision is unknown"
    else:
        return ""
    enough = amount_beyond(old.number, revision)
    return (
        f"{found}, and the restored one is at {first}: fencing tokens may repeat, and "
        f"watches miss changes. Before you start it, restore again with "
        f"{how_to_bump.format(enough)}"
    )


def restored_cluster_id(bootstrap: Bootstrap, source: Environment, revision: int) -> int:
    """Return the cluster id for a restored cluster, which must differ from the old cluster's.

    With the old peer URLs and token, etcd's rule gives the old id. But the term and the log begin
    again, and clients such as Patroni take a lower term under the same id for a stale member.
    """
    tables = (MEMBER_TABLE, REMOVED_TABLE)
    old = {int.from_bytes(key, "big") for table in tables for key, _ in source.table(table)}
    # Keep the cluster ID that etcd's rule gives only if no new member has the ID of an old one. A
    # store rescued from a corrupt file lists no old members, so it gets another cluster ID too.
    if old and old.isdisjoint(member.id for member in bootstrap.members):
        return bootstrap.identity.cluster_id
    former = int.from_bytes(dict(source.table(META_TABLE)).get(CLUSTER_KEY, b""), "big")
    return cluster_id((bootstrap.identity.cluster_id, former, revision))


def _bootstrap(target: Target) -> Bootstrap:
    try:
        advertised = parse_urls(target.initial_advertise_peer_urls)
        named = parse_members(target.initial_cluster)
        own = named.get(target.name, ())
        same = same_listeners(own, advertised, {})
        addresses = {} if same or not own else look_up([*own, *advertised])
        check_named(target.name, named, advertised, addresses)
    except (ValueError, BootstrapError) as error:
        raise RestoreError(str(error)) from None
    return new_cluster(target.name, named, target.initial_cluster_token)


def _check_vacant(target: Target) -> None:
    """Refuse to restore into a non-empty directory, unless its data is or will be moved aside."""
    data_dir = target.data_dir
    wal_dir = target.wal_dir
    if target.replaces and (reason := foreign_folder(data_dir, layout.MEMBER)):
        raise RestoreError(f"data-dir {quote(str(data_dir))}: {reason}")
    # Remove the temporary files of a killed restore, which would make the directory look taken.
    durable.sweep(data_dir)
    directory = Directory.of(data_dir, wal_dir)
    free = directory.examine().state is State.EMPTY
    if target.replaces and directory.member.is_dir():
        return
    if is_applications(data_dir):
        if target.replaces or (free and not directory.member.exists()):
            return
        raise RestoreError(
            f"data-dir {quote(str(data_dir))} not empty or could not be read: --replace sets its "
            "data aside"
        )
    taken = os.path.lexists(data_dir) and not (data_dir.is_dir() and not any(data_dir.iterdir()))
    if taken and not (free and any(data_dir.glob(layout.MEMBERS_ASIDE))):
        text = f"data-dir {quote(str(data_dir))} not empty or could not be read"
        if target.replaces:
            text += ", and has no member to replace: name a new directory"
        raise RestoreError(text)
    if (
        wal_dir
        and os.path.lexists(wal_dir)
        and not (free and any(wal_dir.glob(f"{layout.ASIDE}*")))
    ):
        raise RestoreError(f"wal-dir {quote(str(wal_dir))} exists")


def _clear_leftovers(target: Target, report: RestoreReport) -> None:
    """Make room where a killed restore or a failed start has left files, but no store."""
    if reason := foreign_folder(target.data_dir, layout.MEMBER):
        raise RestoreError(f"data-dir {quote(str(target.data_dir))}: {reason}")
    durable.sweep(target.data_dir)
    if (target.data_dir / layout.MEMBER).exists() and not has_store(target):
        _move_old_data(target, report)


def _move_old_data(target: Target, report: RestoreReport) -> None:
    directory = Directory.of(target.data_dir, target.wal_dir)
    if directory.member.exists() or directory.examine().state is not State.EMPTY:
        try:
            kept, _ = move_aside(directory, _owner_of(target.data_dir))
            report("set the old data aside", kept_as=str(kept))
        except DataDirLockedError as error:
            if error.path == directory.wal:
                raise RestoreError(
                    f"the log in {target.wal} is in use by a member with another data directory: "
                    "check --wal-dir"
                ) from None
            raise RestoreError(f"{error}: stop its server first") from None


@contextmanager
def _appearing(target: Target, owner: owners.Owner | None) -> Iterator[tuple[Path, Path]]:
    """Yield temporary directories for a restored member and its log; move them in on success.

    A kill between the two renames leaves an incomplete member, which cannot be started.
    """
    member_dir = target.data_dir / layout.MEMBER
    with ExitStack() as scratch:
        new_member = scratch.enter_context(_scratch_near(target.data_dir)) / layout.MEMBER
        new_member.mkdir(0o700)
        (new_member / layout.STORE / "1").mkdir(parents=True, mode=0o700)
        apart = not target.wal.is_relative_to(member_dir)
        if apart:
            new_wal = scratch.enter_context(_scratch_near(target.wal)) / layout.WAL
        else:
            new_wal = new_member / target.wal.relative_to(member_dir)
        yield new_member, new_wal
        # A concurrent restore may have finished first. Moving our log into place would replace its
        # log.
        if has_store(target):
            raise RestoreError(f"{target.data_dir} or its log got other data during the restore")
        durable.make_directory(target.data_dir, 0o700, owner=owner)
        moves = _log_moves(new_wal, target.wal) if apart else {}
        for source, destination in moves.items():
            durable.make_directory(destination.parent, 0o700, owner=owner)
            durable.rename(source, destination)
        try:
            durable.publish(new_member, member_dir)
        except OSError:
            for source, destination in moves.items():
                durable.rename(destination, source)
            raise
    durable.sync(target.data_dir.parent)


def _scratch_near(path: Path) -> AbstractContextManager[Path]:
    """A temporary directory on the same disk as `path`, so that it can be renamed to that."""
    near = next(each for each in (path, *path.absolute().parents) if each.is_dir())
    return durable.scratch(near / (path.name or layout.MEMBER))


def _log_moves(source: Path, target: Path) -> dict[Path, Path]:
    """Return the renames that move a restored write-ahead log from `source` to `target`.

    If `target` exists, the files are moved into it one by one, since it may be a mount point.
    """
    if not target.exists():
        return {source: target}
    return {path: target / path.name for path in source.iterdir()}


def _lift_corrupt(environment: Environment, report: RestoreReport) -> None:
    """Remove the alarms CORRUPT, which would stop all writes although the new members are equal."""
    for key, _ in environment.table(ALARM_TABLE):
        member, kind = ALARM.unpack(key)
        if kind == CORRUPT:
            environment.write([], [], {(ALARM_TABLE, key): None})
            report("dropped the alarm CORRUPT of the old cluster", member_id=f"{member:x}")


def _forget_ended_migration(environment: Environment) -> None:
    """Clear a restored store's record of a finished migration, so `migrate-from` may run again."""
    if dict(environment.table(META_TABLE)).get(MIGRATION_KEY) == MIGRATION_ENDED:
        environment.write([], [], {(META_TABLE, MIGRATION_KEY): None})
