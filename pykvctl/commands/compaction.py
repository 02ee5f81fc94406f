"""compaction: forget old revisions."""

import time

from pykvctl.connection.members import responses
from pykvctl.connection.store_timeout import store_timeout_s
from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks.revision_times import CompactedError, revision_at
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.client.errors import Compacted, FutureRevision
from pykvd.common.etcd.methods import COMPACT, STATUS
from pykvd.common.flags.values import BOOL, STRING
from pykvd.common.gotext.numbers import parse_int
from pykvd.pb import rpc_pb2 as rpc

_BY_TIME = "give a revision, or keep the last day with `pykvctl compaction --keep 1d`"
_DONE_ALREADY = (
    "the history before this revision is compacted already; `pykvctl defrag --cluster` reclaims "
    "its space"
)


@command(
    "compaction",
    usage="compaction [options] <revision>",
    short_help="Discards all history before a revision",
    help="Compacted revisions are unavailable to `undo`, `history`, `get --rev` and watches.\n"
    "Current values are kept. The store reuses the freed space; `defrag` shrinks the file.",
)
@flag("--keep", type=STRING, default="", help="Instead of a revision: keep the last 10m, 1h or 1d")
@flag("--physical", type=BOOL, default=False, help="Wait until the data is physically removed")
def compaction(session: Session, args: list[str], keep: str, physical: bool) -> None:
    """Compact the history up to a revision, or up to the age given with --keep."""
    if keep and args:
        raise BadArgumentsError("compaction takes a revision or --keep, not both")
    if keep:
        _keep(session, keep, physical=physical)
        return
    if len(args) != 1:
        raise BadArgumentsError("compaction command needs 1 argument", _BY_TIME)
    try:
        revision = parse_int(args[0])
    except ValueError as error:
        raise CommandError(str(error), hint=_BY_TIME) from None
    try:
        _compact(session, revision, physical=physical)
    except RequestError as error:
        if error.is_a(Compacted):
            raise CommandError(str(error), hint=_DONE_ALREADY) from None
        if error.is_a(FutureRevision):
            raise CommandError(str(error), hint=_hint_at_newest(session)) from None
        raise


def _hint_at_newest(session: Session) -> str:
    client = session.client
    for status in responses(
        client, client.endpoints, STATUS, rpc.StatusRequest(), session.timeout_s
    ):
        return f"the newest revision is {status.header.revision}: {_BY_TIME}"
    return _BY_TIME


def _keep(session: Session, age: str, *, physical: bool) -> None:
    try:
        revision = revision_at(session, age, time.time_ns(), session.full_timeout_s)
        if revision > 1:
            _compact(session, revision, physical=physical)
            return
    except (CompactedError, RequestError) as error:
        if isinstance(error, RequestError) and not error.is_a(Compacted):
            raise
    session.streams.line("nothing to compact")


def _compact(session: Session, revision: int, *, physical: bool) -> None:
    client = session.client
    request = rpc.CompactionRequest(revision=revision, physical=physical)
    timeout_s = session.full_timeout_s
    if physical:
        timeout_s = store_timeout_s(session, client.endpoints, needs_leader=True)
    with ProgressLine(session, "compacting"):
        client.unary(COMPACT, request, timeout_s)
    session.streams.line(f"compacted revision {revision}")
