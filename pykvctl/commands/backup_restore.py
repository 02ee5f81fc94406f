"""backup restore: a new member, or one prefix of a running cluster, as of any archived moment."""

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from pykvctl.commands.backup import (
    TIMELINE_HELP,
    archive_argument,
    describe,
    explained,
    progress_of_objects,
    tell_source,
)
from pykvctl.commands.needed_quota import tell_quota_of_member
from pykvctl.commands.snapshot_file import hint_at_start
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.options.new_member import new_member
from pykvctl.session import Session
from pykvctl.tasks.revision_times import read_time
from pykvd.common.flags.values import BOOL, DATA_DIR, PATH, STRING, UINT, ListType

_CALLER = "pykvctl/commands/backup_restore.py"


class _Repeated(ListType):
    """A flag that may be given several times; keys may contain commas."""

    name = "stringArray"

    def parse(self, text: str) -> list[str]:
        """Return the flag's text as a single item, without splitting it at commas."""
        return [text]


@command(
    "restore",
    usage="restore [options] <url>",
    short_help="Restores from an archive (point-in-time recovery)",
    help="Creates the data directory for one member of a new cluster. Restore every member with\n"
    "the same --revision, --initial-cluster and --initial-cluster-token. Without --exact,\n"
    "the new cluster starts at a higher revision than any in the archive.\n"
    "With --into, it restores the keys selected by --prefix and --match into a running\n"
    "cluster, and prints a diff. It skips leased keys and keys that change concurrently,\n"
    "and keeps newer keys unless you pass --prune.\n"
    "Use --if-missing before each start of a single server, not for a cluster's member.",
)
@flag("--at", type=STRING, default="", help="Point in time; 10m or 2d ago, 2026-01-01T10:00")
@flag("--revision", type=UINT, default=0, help="Revision to restore")
@flag("--latest", type=BOOL, default=False, help="Restore the latest state")
@flag("--timeline", type=STRING, default="", help=TIMELINE_HELP)
@flag("--key-file", type=PATH, default="", help="File with the archive's encryption keys")
@flag("--into", type=STRING, default="", help="Endpoints of a running cluster to write to")
@flag("--prefix", type=_Repeated(), default="", help="With --into: prefix to restore; repeatable")
@flag("--match", type=_Repeated(), default=[], help="With --into: a glob for keys; repeatable")
@flag("--only-missing", type=BOOL, default=False, help="With --into: skip existing keys")
@flag("--prune", type=BOOL, default=False, help="With --into: delete keys that did not exist then")
@flag("--any-prefix", type=BOOL, default=False, help="With --into: let /app change /app-prod/ too")
@flag("--keys-only", type=BOOL, default=False, help="With --into: show no values")
@flag("--dry-run", type=BOOL, default=False, help="With --into: only show what would change")
@flag("--exact", type=BOOL, default=False, help="Do not raise the revision")
@flag("--bump-revision", type=UINT, default=0, help="Raise the revision by at least this much")
@flag(
    "--later-auth",
    type=BOOL,
    default=False,
    help="Accept users, roles and leases from a later time",
)
@flag("--data-dir", type=DATA_DIR, default="", help="Directory to create (default NAME.etcd)")
@flag("--replace", type=BOOL, default=False, help="Move existing data in --data-dir aside")
@flag("--if-missing", type=BOOL, default=False, help="Do nothing if there is a store, or no backup")
@flag("--wal-dir", type=PATH, default="", help="WAL directory (default in --data-dir)")
@new_member
def restore(
    session: Session,
    /,
    args: list[str],
    at: str,
    revision: int,
    latest: bool,
    timeline: str,
    key_file: str,
    into: str,
    prefix: Sequence[str],
    match: list[str],
    only_missing: bool,
    prune: bool,
    any_prefix: bool,
    keys_only: bool,
    dry_run: bool,
    exact: bool,
    bump_revision: int,
    later_auth: bool,
    data_dir: str,
    wal_dir: str,
    replace: bool,
    if_missing: bool,
    **member: str,
) -> None:
    """Restore an archived state into a new data directory, or into a running cluster."""
    url = archive_argument(args, "restore")
    time_ns = moment(session, at, revision, latest=latest or (if_missing and not (at or revision)))
    from pykvd.backup.restore_point import Moment  # noqa: PLC0415 - slow to import

    with explained():
        chosen = Moment(revision or None, time_ns, timeline)
    if into:
        if any((data_dir, wal_dir, replace, if_missing, exact, bump_revision, later_auth)) or not (
            prefix or match
        ):
            raise BadArgumentsError(
                "--into goes with --prefix or --match, and with no flag of a new member"
            )
        if not all((*prefix, *match)):
            raise BadArgumentsError("a --prefix or --match is empty; --match '*' selects all keys")
        if prune and only_missing:
            raise BadArgumentsError("--only-missing keeps all existing keys: leave out --prune")
        # Import late, because the server's modules take a while to load.
        from pykvctl.commands.backup_into import WriteBack  # noqa: PLC0415
        from pykvd.backup.selection import Selection  # noqa: PLC0415

        prefixes = [*map(os.fsencode, prefix)]
        selection = Selection(prefixes, [*map(os.fsencode, match)])
        folders = [] if any_prefix else prefixes
        work = WriteBack(session, into, selection, folders, only_missing=only_missing, prune=prune)
        work.run(url, chosen, key_file, dry_run=dry_run, keys_only=keys_only)
        return
    if any(prefix) or dry_run:
        raise BadArgumentsError("--prefix and --dry-run need --into")
    if any_prefix or prune:
        raise BadArgumentsError(f"{'--prune' if prune else '--any-prefix'} needs --into")
    if match or only_missing or keys_only:
        raise BadArgumentsError("--match, --only-missing and --keys-only need --into")
    from pykvd.backup import Target  # noqa: PLC0415
    from pykvd.backup.operations import restore_moment  # noqa: PLC0415
    from pykvd.store.datadir.directory import Directory, State  # noqa: PLC0415

    def report(message: str, **fields: Any) -> None:
        session.log("info", message, caller=_CALLER, **fields)

    directory = Path(data_dir or f"{member['name']}.etcd")
    target = Target(
        data_dir=directory, wal_dir=Path(wal_dir) if wal_dir else None, replaces=replace, **member
    )
    with explained(), progress_of_objects(session, "restoring") as progress:
        done = restore_moment(
            url,
            target,
            chosen,
            exact=exact,
            later_auth=later_auth,
            bump_revision=bump_revision,
            key_file=key_file,
            progress=progress,
            report=report,
            how_to_bump="--bump-revision {}" + (", not --exact" if exact else ""),
            if_missing=if_missing,
        )
    if done is None:
        state, damage = Directory.of(target.data_dir, target.wal_dir).examine()
        kept = damage or f"{directory} has a store"
        reason = f"{url} has no backups" if state is State.EMPTY else kept
        session.streams.line(f"Restored nothing: {reason}")
        return
    tell_source(session, done)
    tell_quota_of_member(session, directory, is_converted=False)
    for warning in done.warnings:
        session.streams.error_line(f"Warning: {warning}")
    session.streams.line(f"Restored {describe(done)}, to {directory}")
    if done.bumped_to > done.revision:
        beyond = "" if bump_revision else ", beyond all in the archive"
        session.streams.line(
            f"The new cluster begins at revision {done.bumped_to} or higher{beyond}"
        )
    hint_at_start(session, member, directory, wal_dir, as_usual=replace or if_missing)


def moment(session: Session, at: str, revision: int, *, latest: bool) -> int | None:
    """Return the time of --at, if given; exactly one of --at, --revision, --latest is required."""
    if [bool(at), bool(revision), latest].count(True) != 1:
        raise BadArgumentsError("backup restore needs one of --at, --revision and --latest")
    return read_time(session, at, time.time_ns()) if at else None
