"""migrate-from: copy a cluster to another one while it is in use."""

import json
import os
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pykvctl.commands.make_mirror import other_flags
from pykvctl.commands.needed_quota import quota_flag, tell_quota_of_member
from pykvctl.commands.snapshot import fetch
from pykvctl.connection.client import Client
from pykvctl.connection.metrics import http_get
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.options.global_flags import GlobalFlags
from pykvctl.options.new_member import ALONE, new_member
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_bytes
from pykvctl.terminal.interrupts import interruptible, run_interruptibly
from pykvd.common.etcd.methods import STATUS
from pykvd.common.etcd.quota import SHORT
from pykvd.common.files import durable
from pykvd.common.files.oserrors import opening
from pykvd.common.flags.values import BOOL, DATA_DIR, PATH, STRING, UINT
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client import AsyncClient

_CALLER = "pykvctl/commands/migrate_from.py"
#: gRPC's largest message size. The destination enforces its own, lower request limit.
_REQUEST_BYTES = (1 << 31) - 1
#: pykvd's data file is up to this many times as large as etcd's for the same data
#: (docs/adr/0003-store-layout.md).
_GROWTH = 1.7
#: Seconds that a restore waits to see whether a server runs at the destination's address already.
_FIRST_RESPONSE_S = 1.0
#: Timeout in seconds for a status request that serves only for advice. It is short because the user
#: may have stopped the destination to pause the migration.
_STATUS_S = 3.0


@command(
    "migrate-from",
    usage="migrate-from [options] <source endpoints>",
    short_help="Migrates a live cluster to this one, preserving its revisions",
    help="With --data-dir it first restores a snapshot of the source there; start the server on\n"
    "that directory. Once --endpoints responds, it replicates every change of the source at\n"
    "its original revision. When it prints `level`, it has caught up: stop the writers and\n"
    "press Ctrl-C to compare both sides. Without --data-dir it resumes a migration.",
)
@flag("--data-dir", type=DATA_DIR, default="", help="Directory to restore a snapshot to first")
@new_member
@flag("--until-level", type=BOOL, default=False, help="Exit when the destination has caught up")
@flag("--finish", type=BOOL, default=False, help="As --until-level, then let leases expire again")
@flag("--skip-v2", type=BOOL, default=False, help="Skip the source's v2 keys")
@flag("--max-txn-ops", type=UINT, default=128, help="The destination's limit, if it is etcd")
@flag("--source-cert", type=PATH, default="", help="TLS certificate for the source")
@flag("--source-key", type=PATH, default="", help="TLS key for the source")
@flag("--source-cacert", type=PATH, default="", help="CA bundle to verify the source with")
@flag("--source-insecure-transport", type=BOOL, default=True, help="Plain text without TLS files")
@flag("--source-user", type=STRING, default="", help="username[:password] for the source")
@flag("--source-password", type=STRING, default="", help="Password for the source")
def migrate_from(
    session: Session,
    /,
    args: list[str],
    data_dir: str,
    until_level: bool,
    finish: bool,
    skip_v2: bool,
    max_txn_ops: int,
    **flags: object,
) -> None:
    """Restore the source's snapshot if asked to, wait for the destination, then replicate."""
    if len(args) != 1:
        raise BadArgumentsError("migrate-from takes the endpoints of the source as one argument")
    source_flags = other_flags(session.flags, flags, "source")
    source = session.connect(
        session.reach(args[0].split(",")), source_flags, prompt="Source Password: "
    )
    # Raises for --proxy=always, which must be refused before anything is restored.
    source.direct_urls()
    with interruptible():
        if not skip_v2 and _is_etcd_with_v2(session, source, source_flags):
            raise CommandError(
                "the source serves the v2 API, whose keys neither its snapshots nor its watches "
                "contain\nway out: move with a pause (`pykvctl snapshot restore --from-data-dir`), "
                "or if you need no v2 keys, add --skip-v2"
            )
        if data_dir:
            member = {name: str(value) for name, value in flags.items() if "source" not in name}
            _restore(session, source, Path(data_dir), member)
            tell_quota_of_member(session, Path(data_dir))
            _tell_of_members(session, member["initial_cluster"])
            session.streams.line(f"restored to {data_dir}: start the server on it now")
        moving = _move(session, source, max_txn_ops, until_level=until_level, finish=finish)
        if run_interruptibly(moving):
            raise KeyboardInterrupt


def _is_etcd_with_v2(session: Session, source: Client, flags: GlobalFlags) -> bool:
    """Whether the source is an etcd that serves the v2 API; pykvd's v2 keys are v3 keys.

    An empty listing proves nothing, because listings hide keys such as `/_name`.
    """
    for endpoint in source.endpoints:
        status, text = http_get(endpoint, flags, session.timeout_s, "/v2/keys/")
        with suppress(ValueError, KeyError, TypeError):
            if json.loads(text)["errorCode" if status == 401 else "node"]:
                return '"pykvd"' not in http_get(endpoint, flags, session.timeout_s, "/version")[1]
    return False


def _restore(session: Session, source: Client, data_dir: Path, member: dict[str, str]) -> None:
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.migration_start import restore_for_migration  # noqa: PLC0415
    from pykvd.offline.restore import RestoreError, Target  # noqa: PLC0415

    def report(message: str, **fields: Any) -> None:
        session.log("info", message, caller=_CALLER, **fields)

    if os.path.lexists(data_dir / "member"):
        raise CommandError(
            f"data-dir {quote(str(data_dir))} not empty: it holds a member\n"
            "way out: to resume the migration that made it, run this command without --data-dir; "
            "to begin a new one, name a new directory"
        )
    run_interruptibly(_check_destination(session, source))
    try:
        durable.make_directory(data_dir.parent)
        with durable.scratch(data_dir) as near:
            snapshot = near / "snapshot.db"
            with snapshot.open("wb") as file:
                fetch(session, source.only(source.endpoints[0]), file)
            with progress_of_bytes(session, "restoring snapshot") as progress:
                # `member` has only the fields of `Target` that are strings, which mypy cannot know.
                target = Target(data_dir=data_dir, **member)  # type: ignore[arg-type]
                restore_for_migration(snapshot, target, report, progress, session.warn)
    except RestoreError as error:
        raise CommandError(str(error)) from None
    except OSError as error:
        raise CommandError(opening(error)) from None


def _tell_of_members(session: Session, initial_cluster: str) -> None:
    """After restoring one member, explain how to add more if --initial-cluster looks mistaken.

    That is the case if the flag is missing, or names further members.
    """
    from pykvd.config.urls import parse_members  # noqa: PLC0415

    how = (
        "For several members, restore only this one, with its --name, its "
        "--initial-advertise-peer-urls and an --initial-cluster that names it alone. Add the "
        "others with `pykvctl member add` once it runs"
    )
    if initial_cluster == ALONE:
        text = (
            f"without --initial-cluster this is a cluster of one member, {ALONE}, whatever flags "
            f"it is started with. {how}"
        )
        session.log("info", text, caller=_CALLER)
        session.tell_people(text)
    elif len(parse_members(initial_cluster)) > 1:
        session.warn(
            "--initial-cluster names other members, which form a cluster with this one only if "
            f"they start from the same data, never from an empty directory. {how}"
        )


async def _check_destination(session: Session, source: Client) -> None:
    """Raise an error if the migration's destination address leads to the source cluster.

    This check runs before the source's snapshot is restored.

    Usually no destination runs yet; the migration checks again once one does.
    """
    from pykvctl.tasks.clusters import check_distinct  # noqa: PLC0415
    from pykvctl.tasks.migration import responds  # noqa: PLC0415
    from pykvd.client import EtcdError  # noqa: PLC0415

    async with _asynchronous(_anonymous(session)) as anonymous:
        if not await responds(anonymous, _FIRST_RESPONSE_S):
            return
    async with source.asynchronous() as old, _logged_in(session).asynchronous() as new:
        # Ignore failures here: the migration runs this check again, and reports them then.
        with suppress(EtcdError):
            await check_distinct(old, new)


def _anonymous(session: Session) -> Client:
    """Return a client of the destination that does not log in, for use while it may be down."""
    flags = session.flags._replace(user="", password="")
    return session.connect(session.endpoints, flags, prompt="")


def _logged_in(session: Session) -> Client:
    """Return the destination cluster's client, letting Ctrl-C end a prompt for the password."""
    with interruptible():
        return session.client


def _asynchronous(client: Client) -> "AsyncClient":
    """Close a blocking client, and return an asyncio client of the same endpoints.

    Nobody reads an idle blocking connection, so it would not confirm the GOAWAY of an etcd that is
    being stopped. etcd would wait six seconds for that, refuse renewals, and let leases expire.
    """
    client.close()
    return client.asynchronous(_REQUEST_BYTES)


async def _move(
    session: Session, source: Client, ops_max: int, *, until_level: bool, finish: bool
) -> bool:
    """Run the migration; returns whether a signal ended it."""
    from pykvctl.tasks.clusters import revision_of  # noqa: PLC0415
    from pykvctl.tasks.migration import Migration, await_destination  # noqa: PLC0415
    from pykvd.client import EtcdError, errors  # noqa: PLC0415

    def warn(message: str, error: Exception) -> None:
        session.log("warn", message, caller=_CALLER, error=str(error))

    try:
        async with AsyncExitStack() as clients:
            old = await clients.enter_async_context(_asynchronous(source))
            # An unreachable source is an error at the start; later it only pauses the migration.
            await revision_of(old)
            async with _asynchronous(_anonymous(session)) as awaited:
                was_running = await await_destination(awaited, session.streams.line)
            new = await clients.enter_async_context(_asynchronous(_logged_in(session)))
            await _warn_of_quota(session, new)
            migration = Migration(
                source=old,
                copy=new,
                tell=session.streams.line,
                caution=session.warn,
                warn=warn,
                ops_max=ops_max,
                until_level=until_level or finish,
                finishes=finish,
                was_running=was_running,
            )
            try:
                is_interrupted = await migration.run()
            except errors.NoSpace as error:
                raise CommandError(f"{error}\n{await _way_out_of_quota(old, new)}") from None
            await _warn_of_quota(session, new)
    except EtcdError as error:
        raise CommandError(str(error)) from None
    return is_interrupted


async def _way_out_of_quota(old: "AsyncClient", new: "AsyncClient") -> str:
    ours = await _status(new)
    size = max(ours.dbSize, ours.dbSizeQuota, _GROWTH * (await _status(old)).dbSize)
    return (
        f"way out: restart the destination with {quota_flag(size)} or more, run "
        "`pykvctl alarm disarm`, and rerun this command without --data-dir"
    )


async def _warn_of_quota(session: Session, new: "AsyncClient") -> None:
    status = await _status(new)
    if 0 < SHORT * status.dbSizeQuota <= status.dbSize:
        session.warn(
            f"the destination uses {status.dbSize / status.dbSizeQuota:.0%} of its quota: restart "
            f"it with {quota_flag(status.dbSize)} or more before the writers move"
        )


async def _status(client: "AsyncClient") -> rpc.StatusResponse:
    """The status of a member; empty if none responds."""
    from pykvctl.tasks.clusters import call  # noqa: PLC0415
    from pykvd.client import EtcdError  # noqa: PLC0415

    with suppress(EtcdError):
        return await call(client, STATUS, rpc.StatusRequest(), _STATUS_S)
    return rpc.StatusResponse()
