"""hosts: installs, changes, restores and removes the hosts of a folder of `init`, over ssh."""

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pykvctl.commands.init import DIR, chosen_folder, locked, no_folder
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import Group, flag
from pykvctl.provisioning.hosts import SSH_USER, parse_hosts
from pykvctl.provisioning.release import read_release
from pykvctl.session import Session
from pykvctl.tasks.revision_times import read_time
from pykvctl.terminal.interrupts import ending_by_signal
from pykvctl.terminal.prompt import read_line, read_password
from pykvd.common.files import durable
from pykvd.common.files.directories import path_meant
from pykvd.common.flags.values import BOOL, DURATION, PATH, STRING, UINT
from pykvd.common.gotext.durations import SECOND
from pykvd.common.platforms import require_unix

if TYPE_CHECKING:
    from pykvctl.provisioning.remote import Remote
    from pykvctl.provisioning.rollout import Rollout

hosts = Group("hosts", short_help="Manages the hosts of a cluster created by init")

_OVERWRITE = flag(
    "--overwrite",
    type=BOOL,
    default=False,
    help="Replace edits made on the hosts, and their backup key",
)
_WAIT = flag("--wait", type=DURATION, default=300 * SECOND, help="Timeout for a member's recovery")


@hosts.command(
    "apply",
    usage="apply [options] [<host>...]",
    short_help="Deploys settings and certificates, with a rolling restart",
    help="Checks the settings, shows what differs, and starts the members that are down. Those\n"
    "that need a restart get it one at a time, the leader last, while a quorum stays healthy.\n"
    f"A host whose member fails, or raises an alarm, is rolled back.\n{SSH_USER}.",
)
@flag("--dry-run", type=BOOL, default=False, help="Only check, and show the settings that differ")
@flag("--renew", type=BOOL, default=False, help="First renew the certificates of hosts and users")
@flag("--raise-level", type=BOOL, default=False, help="Finish an upgrade; no rollback after it")
@_OVERWRITE
@DIR
@_WAIT
def apply(
    session: Session, args: list[str], dry_run: bool, renew: bool, raise_level: bool, **common: Any
) -> None:
    """Deploy the settings and certificates of the cluster's folder to the hosts."""
    if dry_run and (renew or raise_level):
        raise BadArgumentsError("--dry-run goes with neither --renew nor --raise-level")
    with _rollout(session, **common) as rollout:
        folder = rollout.folder
        chosen = _chosen(rollout, args)
        if renew:
            rollout.compare_users()
            from pykvctl.provisioning import expiry  # noqa: PLC0415  # slow to import

            ends = expiry.renew(folder)
            rollout.say(f"Renewed {len(ends)} certificates: give each user its folder.")
            rollout.say("\n".join(ends))
        if raise_level:
            folder.hold_level(is_held=False)
        rollout.apply(chosen, dry_run=dry_run)
    if dry_run:
        session.streams.line("The settings are valid.")
    elif alarms := rollout.members.health().alarms:
        session.warn(f"the members run, but have the alarm {min(alarms)[0]}: see `pykvctl doctor`")
    else:
        session.streams.line("The members are healthy.")


@hosts.command(
    "install",
    usage="install [options] <wheel or checkout> [<host>...]",
    short_help="Installs a release: first install, rolling upgrade or rollback",
    help="Does a rolling restart, as `hosts apply` does, and holds the feature level until `hosts\n"
    "apply --raise-level`. On a new host it does not start the member.",
)
@flag("--compile", "is_compiled", type=BOOL, default=False, help="Compile a checkout on each host")
@_OVERWRITE
@DIR
@_WAIT
def install(session: Session, args: list[str], is_compiled: bool, **common: Any) -> None:
    """Install a release of pykvd on the hosts: for the first time, as an upgrade or a rollback."""
    if not args:
        raise BadArgumentsError("hosts install needs a wheel or a checkout of pykvd")
    with _rollout(session, **common) as rollout:
        folder = rollout.folder
        release = read_release(Path(path_meant(args[0])), is_compiled=is_compiled)
        rollout.install(_chosen(rollout, args[1:]), release)
        if any("ETCD_HOLD_LEVEL" in folder.settings(host) for host in rollout.states):
            raising = folder.command("hosts", "apply", "--raise-level")
            rollout.say(f"You can roll back until you run `{raising}`.")
    if not rollout.states:
        session.streams.line(
            f"Next, `{folder.command('hosts', 'apply')}` starts the members, or "
            f"`{folder.command('hosts', 'restore')}`."
        )


@hosts.command(
    "restore",
    usage="restore [options] [<archive>]",
    short_help="Replaces the cluster's data with a backup, on old or new hosts",
    help="Reads the backup and asks for confirmation. Then it stops all members, moves their data\n"
    "aside, restores one host and lets the others join. The default archive is\n"
    "ETCD_BACKUP_TO.",
)
@flag("--latest", type=BOOL, default=False, help="Restore the latest state")
@flag("--at", type=STRING, default="", help="Point in time; 10m or 2d ago, 2026-01-01T10:00")
@flag("--revision", type=UINT, default=0, help="Revision to restore")
@flag("--timeline", type=STRING, default="", help="Timeline, if there are several")
@flag(
    "--later-auth",
    type=BOOL,
    default=False,
    help="Accept users, roles and leases from a later time",
)
@flag("--snapshot", type=PATH, default="", help="A snapshot file on this machine instead")
@flag(
    "--abort",
    type=BOOL,
    default=False,
    help="Abort an unfinished restore, and return to the old data",
)
@flag("--yes", type=BOOL, default=False, help="Skip the confirmation")
@_OVERWRITE
@DIR
@_WAIT
def restore(
    session: Session,
    args: list[str],
    latest: bool,
    at: str,
    revision: int,
    timeline: str,
    later_auth: bool,
    snapshot: str,
    abort: bool,
    yes: bool,
    **common: Any,
) -> None:
    """Replace the data of the whole cluster with a backup, or abort such a restore."""
    require_unix("pykvctl hosts")
    from pykvctl.provisioning import environment, restoring  # noqa: PLC0415  # slow to import

    if abort and any((args, latest, at, revision, timeline, later_auth, snapshot)):
        raise BadArgumentsError("--abort takes no backup")
    if [abort, latest, bool(at), bool(revision), bool(snapshot)].count(True) != 1:
        raise BadArgumentsError("give one of --latest, --at, --revision and --snapshot")
    if len(args) > 1 or (snapshot and (args or timeline or later_auth)):
        raise BadArgumentsError("hosts restore takes one archive with its flags, or --snapshot")
    if snapshot and not os.path.isfile(snapshot):
        raise BadArgumentsError(f"{snapshot} is not a file")
    moment = "--latest" if latest else f"--revision={revision}"
    # Read --at in this machine's time zone, and pass it to the host in UTC.
    if at:
        seconds, rest = divmod(read_time(session, at, time.time_ns()), SECOND)
        try:
            moment = f"--at={datetime.fromtimestamp(seconds, UTC):%FT%T}.{rest // 1000:06}Z"
        except (ValueError, OverflowError, OSError):
            raise BadArgumentsError("that time is outside the years 1 to 9999") from None

    def confirm(question: str) -> None:
        if not yes:
            session.streams.write(f"{question} Type yes: ".encode())
            if read_line(session.streams).strip() != "yes":
                raise CommandError("nothing was changed" if abort else "nothing was restored")

    with (
        ending_by_signal(),
        _rollout(session, **common, restores=True) as rollout,
        _telling_how_to_finish(session, rollout, aborts=abort),
    ):
        if abort:
            restoring.abort(rollout, confirm)
            rollout.say("The cluster has its old data. Check it with `pykvctl doctor`.")
            return
        settings = rollout.folder.settings(rollout.folder.hosts[0])
        archive = args[0] if args else settings.get("ETCD_BACKUP_TO", "")
        if not (archive or snapshot):
            raise BadArgumentsError("ETCD_BACKUP_TO is not set: name an archive")
        name = os.path.abspath(snapshot) if snapshot else f"{archive} {timeline} {at or moment}"
        words = [archive, moment, f"--timeline={timeline}"]
        if later_auth:
            words.append("--later-auth")
        if others := environment.other_endpoints(rollout.folder.path, rollout.folder.hosts):
            session.warn(
                f"the env files keep {', '.join(sorted(others))}: check that this leads to "
                f"{', '.join(rollout.folder.hosts)}, and to no other cluster"
            )
        restoring.restore(rollout, restoring.Backup(name, snapshot, words), confirm)
        rollout.say("The cluster is restored. Check it with `pykvctl doctor`.")


@hosts.command(
    "remove",
    usage="remove [options] <host>",
    short_help="Removes a host from the cluster and from its folder",
    help="Also disables the host's service, and sets its data aside.",
)
@DIR
@_WAIT
def remove(session: Session, args: list[str], **common: Any) -> None:
    """Remove a host, which may be dead, from the cluster and from the cluster's folder."""
    if len(args) != 1:
        raise BadArgumentsError("hosts remove needs one host")
    (host,) = parse_hosts(args)
    with _rollout(session, **common) as rollout:
        if not rollout.folder.home(host).exists():
            raise BadArgumentsError(f"{host} is not a host of {rollout.folder.path}")
        rollout.remove(host)
        rollout.say(f"Take {host} out of the endpoints of clients.")


@hosts.command(
    "recover",
    usage="recover [options] [<host>...]",
    short_help="Rebuilds a lost or stale folder from the hosts",
    help="Discovers the other hosts from the given one. It changes no host, and reports what\n"
    "cannot be recovered.",
)
@DIR
def recover(session: Session, args: list[str], directory: str | None) -> None:
    """Rebuild the cluster's local folder from the files on the hosts."""
    require_unix("pykvctl hosts")
    from pykvctl.provisioning import recovering  # noqa: PLC0415  # slow to import

    with chosen_folder(session, directory) as folder:
        if not (named := parse_hosts(args) or folder.hosts):
            raise BadArgumentsError("hosts recover needs a host of the cluster")
        durable.make_directory(folder.path.absolute(), 0o700)
        with _remote(session, folder.path) as remote:
            skipped = recovering.recover(folder, remote, named, session.streams.line)
    if skipped:
        raise CommandError(
            f"skipped {', '.join(skipped)}, whose own settings and certificate may differ: if that "
            "can be fixed, rerun the command before you continue"
        )


@contextmanager
def _telling_how_to_finish(session: Session, rollout: "Rollout", *, aborts: bool) -> Iterator[None]:
    """Say in one line how to finish a restore, or its abort, if the block is interrupted."""
    try:
        yield
    except KeyboardInterrupt:
        folder = rollout.folder
        text = f"the {'abort' if aborts else 'restore'} was interrupted; to finish,"
        if folder.restoring.exists():
            session.warn(f"{text} repeat the command")
        elif aborts:
            session.warn(f"{text} run `{folder.command('hosts', 'apply')}`")
        raise


def _chosen(rollout: "Rollout", words: list[str]) -> list[str]:
    named = parse_hosts(words)
    if unknown := set(named) - set(rollout.folder.hosts):
        raise BadArgumentsError(f"{min(unknown)} is not a host of {rollout.folder.path}")
    return named or rollout.folder.hosts


@contextmanager
def _rollout(
    session: Session,
    directory: str | None,
    wait: int,
    overwrite: bool = False,
    restores: bool = False,
) -> Iterator["Rollout"]:
    """Lock and refresh the cluster's folder, and yield the `Rollout` for its hosts.

    Raises CommandError after the block if a host was skipped.
    """
    require_unix("pykvctl hosts")
    from pykvctl.provisioning.health import Members  # noqa: PLC0415  # slow to import
    from pykvctl.provisioning.rollout import Rollout  # noqa: PLC0415

    with chosen_folder(session, directory) as folder, ExitStack() as stack:
        if not folder.hosts:
            raise no_folder(folder)
        remote = stack.enter_context(_remote(session, folder.path))
        if folder.restoring.exists() and not restores:
            aborting = folder.command("hosts", "restore", "--abort")
            raise CommandError(f"a restore is unfinished: rerun it, or abort it with `{aborting}`")
        folder.refresh()
        for warning in folder.warnings():
            session.warn(warning)
        members = Members(folder, session.router, session.flags.proxy)
        rollout = Rollout(
            folder, remote, members, session.streams.line, session.warn, wait / SECOND, overwrite
        )
        yield rollout
    if rollout.skipped:
        then = f"run `{folder.command('hosts', 'apply')}`" if restores else "rerun the command"
        raise CommandError(f"skipped {', '.join(rollout.skipped)}: once that is fixed, {then}")


@contextmanager
def _remote(session: Session, directory: Path) -> Iterator["Remote"]:
    """Lock the cluster's folder against other commands, and yield ssh access to its hosts."""
    from pykvctl.provisioning.remote import Remote  # noqa: PLC0415  # slow to import

    ask = partial(read_password, session.streams)
    with locked(directory), closing(Remote(ask, session.warn)) as remote:
        yield remote
