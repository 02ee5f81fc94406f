"""migrate-from: copy a cluster to another one while it is in use."""

import asyncio
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from pykvctl.commands.make_mirror import other_flags
from pykvctl.commands.snapshot import fetch
from pykvctl.connection.client import Client
from pykvctl.connection.endpoints import parse_endpoints
from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.options.new_member import new_member
from pykvctl.options.values import BOOL, STRING, UINT
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_bytes
from pykvctl.terminal.interrupts import interruptible
from pykvd.methods import RANGE
from pykvd.pb import rpc_pb2 as rpc

_CALLER = "pykvctl/commands/migrate_from.py"
#: Before following is tried again.
PAUSE_S = 1.0


@command(
    "migrate-from",
    usage="migrate-from [options] <source endpoints>",
    short_help="Moves a running cluster here, with its revisions and without a pause",
    help="With --data-dir a snapshot of the source is restored there first; then start the server\n"
    "on it. As soon as --endpoints answers, every change of the source is repeated there at its\n"
    "own revision, until the command is ended. Move the clients when it prints `level`.",
)
@flag("--data-dir", type=STRING, default="", help="Directory to restore a snapshot to first")
@new_member
@flag("--until-level", type=BOOL, default=False, help="End when the destination has caught up")
@flag("--max-txn-ops", type=UINT, default=128, help="Operations in one transaction at most")
@flag("--source-cert", type=STRING, default="", help="TLS certificate for the source")
@flag("--source-key", type=STRING, default="", help="TLS key for the source")
@flag("--source-cacert", type=STRING, default="", help="CA bundle to verify the source with")
@flag("--source-insecure-transport", type=BOOL, default=True, help="Plain text without TLS files")
@flag("--source-user", type=STRING, default="", help="username[:password] for the source")
@flag("--source-password", type=STRING, default="", help="Password for the source")
@click.pass_obj
def migrate_from(
    session: Session,
    /,
    args: list[str],
    data_dir: str,
    until_level: bool,
    max_txn_ops: int,
    **flags: object,
) -> None:
    """Restore if asked to, wait for the destination, then follow."""
    if len(args) != 1:
        raise BadArgumentsError("migrate-from takes the endpoints of the source as one argument")
    source = session.connect(
        parse_endpoints(args[0].split(",")),
        other_flags(session.flags, flags, "source"),
        prompt="Source Password: ",
    )
    if data_dir:
        member = {name: str(value) for name, value in flags.items() if "source" not in name}
        _restore(session, source, Path(data_dir), member)
        session.streams.line(f"restored to {data_dir}: start the server on it now")
    with interruptible():
        _await_destination(session)
        asyncio.run(_follow(session, source, max_txn_ops, until_level=until_level))


def _await_destination(session: Session) -> None:
    """Wait until the destination answers, with whatever: a login would not wait for so long."""
    anonymous = session.flags._replace(user="", password="")
    client = session.connect(session.endpoints, anonymous, prompt="")
    with suppress(RequestError):
        client.unary(RANGE, rpc.RangeRequest(key=b"\0"), None, quiet=True)


def _restore(session: Session, source: Client, data_dir: Path, member: dict[str, str]) -> None:
    # The server's parts take a while to import.
    from pykvd.offline.restore import RestoreError, Target, restore  # noqa: PLC0415

    def report(message: str, **fields: Any) -> None:
        session.log("info", message, caller=_CALLER, **fields)

    data_dir.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f".{data_dir.name}-", dir=data_dir.parent) as scratch:
        snapshot = Path(scratch) / "snapshot.db"
        with snapshot.open("wb") as file:
            fetch(session, source.only(source.endpoints[0]), file)
        try:
            with progress_of_bytes(session, "restoring snapshot") as progress:
                target = Target(data_dir=data_dir, **member)  # type: ignore[arg-type]  # texts
                restore(snapshot, target, report=report, progress=progress)
        except RestoreError as error:
            raise CommandError(str(error)) from None


async def _follow(session: Session, source: Client, ops_max: int, *, until_level: bool) -> None:
    """Follow until it is ended; over lost connections too, once it has begun."""
    from pykvctl.tasks.following import Follower  # noqa: PLC0415
    from pykvd.client import EtcdError  # noqa: PLC0415
    from pykvd.client.errors import Unavailable  # noqa: PLC0415

    has_begun = False
    async with source.asynchronous() as old, session.client.asynchronous() as new:
        while True:
            follower = Follower(old, new, ops_max, session.streams.line)
            try:
                return await follower.run(until_level=until_level)
            except Unavailable as error:
                has_begun = has_begun or follower.applied > 0
                if not has_begun:
                    raise CommandError(str(error)) from None
                session.log("warn", "lost a connection", caller=_CALLER, error=str(error))
            except EtcdError as error:
                raise CommandError(str(error)) from None
            # What of the last changes was made is seen by the revision of the destination.
            await asyncio.sleep(PAUSE_S)
