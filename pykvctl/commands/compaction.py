"""compaction: forget old revisions."""

from pykvctl.connection.patience import store_timeout_s
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvd.common.etcd.methods import COMPACT
from pykvd.common.flags.values import BOOL
from pykvd.common.gotext.numbers import parse_int
from pykvd.pb import rpc_pb2 as rpc


@command(
    "compaction",
    usage="compaction [options] <revision>",
    short_help="Compacts the event history in etcd",
)
@flag("--physical", type=BOOL, default=False, help="Wait until the data is really removed")
def compaction(session: Session, args: list[str], physical: bool) -> None:
    """Compact up to a revision."""
    if len(args) != 1:
        raise BadArgumentsError("compaction command needs 1 argument")
    try:
        revision = parse_int(args[0])
    except ValueError as error:
        raise CommandError(str(error)) from None
    client = session.client

    request = rpc.CompactionRequest(revision=revision, physical=physical)
    timeout_s = session.full_timeout_s
    if physical:
        timeout_s = store_timeout_s(session, client.endpoints, needs_leader=True)
    client.unary(COMPACT, request, timeout_s)
    session.streams.line(f"compacted revision {revision}")
