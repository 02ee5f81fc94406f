"""get: read keys."""

import os
import time

from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError, CommandError, ExitCode
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.terminal.hints import hint_at_prefix
from pykvctl.terminal.progress_line import ProgressLine
from pykvd.common.etcd.methods import RANGE, RANGE_STREAM
from pykvd.common.flags.values import BOOL, INT, STRING
from pykvd.common.gotext.quoting import quote
from pykvd.pb import rpc_pb2 as rpc

_ORDERS = {"": "NONE", "ASCEND": "ASCEND", "DESCEND": "DESCEND"}
_TARGETS = {
    "": "KEY",
    "KEY": "KEY",
    "VERSION": "VERSION",
    "CREATE": "CREATE",
    "MODIFY": "MOD",
    "VALUE": "VALUE",
}


def check_range_flags(args: list[str], *, prefix: bool, from_key: bool) -> None:
    """Refuse --prefix together with --from-key, or either with a range end; for get and del."""
    if prefix and from_key:
        raise BadArgumentsError(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one"
        )
    if len(args) > 1 and (prefix or from_key):
        raise BadArgumentsError(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
        )


def range_request(
    args: list[str],
    *,
    consistency: str,
    order: str,
    sort_by: str,
    limit: int,
    prefix: bool,
    from_key: bool,
    rev: int,
    keys_only: bool,
    count_only: bool,
    min_create_rev: int,
    max_create_rev: int,
    min_mod_rev: int,
    max_mod_rev: int,
) -> rpc.RangeRequest:
    """The request that the arguments and flags of get describe."""
    if not args:
        raise BadArgumentsError(
            "get command needs one argument as key and an optional argument as range_end"
        )
    check_range_flags(args[:2], prefix=prefix, from_key=from_key)
    if keys_only and count_only:
        raise BadArgumentsError(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one"
        )
    if consistency not in {"l", "s"}:
        raise CommandError(f"unknown consistency flag {quote(consistency)}", ExitCode.BAD_FEATURE)
    end = os.fsencode(args[1]) if len(args) > 1 else b""
    key, range_end = key_range(os.fsencode(args[0]), end, prefix=prefix, from_key=from_key)
    sort_order, sort_target = _sorting(order, sort_by)
    _check_bounds("CreateRev", min_create_rev, max_create_rev)
    _check_bounds("ModRev", min_mod_rev, max_mod_rev)
    return rpc.RangeRequest(
        key=key,
        range_end=range_end,
        limit=limit,
        revision=rev,
        sort_order=sort_order,
        sort_target=sort_target,
        serializable=consistency == "s",
        keys_only=keys_only,
        count_only=count_only,
        min_create_revision=min_create_rev,
        max_create_revision=max_create_rev,
        min_mod_revision=min_mod_rev,
        max_mod_revision=max_mod_rev,
    )


def _sorting(order: str, sort_by: str) -> tuple[str, str]:
    """Convert --order and --sort-by to the API's names; --sort-by alone sorts ascending."""
    direction = _ORDERS.get(order.upper())
    if direction is None:
        raise CommandError(f"bad sort order {order}", ExitCode.BAD_FEATURE)
    target = _TARGETS.get(sort_by.upper())
    if target is None:
        raise CommandError(f"bad sort target {sort_by}", ExitCode.BAD_FEATURE)
    if sort_by and not order:
        direction = "ASCEND"
    # The server returns keys in ascending order anyway, so request no sorting in that case, which
    # spares the server the work.
    if (direction, target) == ("ASCEND", "KEY"):
        direction = "NONE"
    return direction, target


def _check_bounds(name: str, low: int, high: int) -> None:
    if high and low > high:
        raise CommandError(f"getMin{name}(={low}) > getMax{name}(={high})", ExitCode.BAD_FEATURE)


@command(
    "get", usage="get [options] <key> [range_end]", short_help="Gets the key or a range of keys"
)
@flag("--consistency", type=STRING, default="l", help="Linearizable(l) or Serializable(s)")
@flag("--order", type=STRING, default="", help="Order of results; ASCEND or DESCEND")
@flag(
    "--sort-by", type=STRING, default="", help="Sort target; CREATE, KEY, MODIFY, VALUE or VERSION"
)
@flag("--limit", type=INT, default=0, help="Maximum number of results")
@flag("--prefix", type=BOOL, default=False, help="Get keys with matching prefix")
@flag(
    "--from-key", type=BOOL, default=False, help="Get keys greater than or equal to the given key"
)
@flag("--rev", type=INT, default=0, help="Read at this revision of the store")
@flag("--at", type=STRING, default="", help="Read as of a time; 10m or 2d ago, 2026-01-01T10:00")
@flag("--stream", type=BOOL, default=False, help="Stream the response in chunks (RangeStream RPC)")
@flag("--keys-only", type=BOOL, default=False, help="Get only the keys")
@flag("--count-only", type=BOOL, default=False, help="Get only the count")
@flag("--print-value-only", type=BOOL, default=False, help="Print only values (simple format)")
@flag("--min-create-rev", type=INT, default=0, help="Minimum create revision")
@flag("--max-create-rev", type=INT, default=0, help="Maximum create revision")
@flag("--min-mod-rev", type=INT, default=0, help="Minimum mod revision")
@flag("--max-mod-rev", type=INT, default=0, help="Maximum mod revision")
@flag("--raw", type=BOOL, default=False, help="Print one value exactly; exit 10 if it is missing")
def get(
    session: Session,
    /,
    args: list[str],
    print_value_only: bool,
    at: str,
    stream: bool,
    raw: bool,
    **flags: object,
) -> None:
    """Read pairs and print them."""
    request = range_request(args, **flags)  # type: ignore[arg-type]
    if at and request.revision:
        raise BadArgumentsError("`--at` and `--rev` cannot be set at the same time, choose one")
    if raw:
        _check_raw(session, args, request)
    client = session.client
    if at:
        from pykvctl.tasks.revision_times import revision_at  # noqa: PLC0415

        request.revision = revision_at(session, at, time.time_ns(), session.timeout_s)

    with ProgressLine(session, "reading") as progress:
        # Ignore --stream if the URL has a namespace, a prefix for all keys: the client adds that
        # prefix only to unary calls. The streaming and the unary call give the same output.
        if stream and not session.namespace:
            response = rpc.RangeResponse()
            for piece in client.download(
                RANGE_STREAM, request, session.timeout_s, reach_s=session.timeout_s
            ):
                response.MergeFrom(piece.range_response)
                progress.done = len(response.kvs)
        else:
            response = client.unary(RANGE, request, session.timeout_s)
        printer = session.printer
        if request.count_only and printer.name != "fields":
            raise BadArgumentsError("--count-only is only for `--write-out=fields`")
        if print_value_only and printer.name != "simple":
            raise BadArgumentsError("print-value-only is only for `--write-out=simple`")
        stdout = session.streams.stdout
        # Hide the progress line also for a pipe, whose reader may print to the same terminal.
        if stdout.isatty() or not stdout.seekable():
            progress.hide()
        else:
            progress.begin("writing")
        if raw:
            _print_raw(session, response)
        else:
            printer.get(response, value_only=print_value_only)
    if not response.count:
        hint_at_prefix(session.streams, "get", args[0], is_range=bool(request.range_end))


def _check_raw(session: Session, args: list[str], request: rpc.RangeRequest) -> None:
    if len(args) > 1 or request.range_end or request.keys_only or request.count_only:
        raise BadArgumentsError("--raw prints the value of one key")
    # The variables of these flags are meant for all commands, so --raw overrules them.
    if "write_out" in session.given or session.given.get("hex"):
        raise BadArgumentsError("--raw goes with neither --write-out nor --hex")


def _print_raw(session: Session, response: rpc.RangeResponse) -> None:
    if not response.kvs:
        from pykvctl.tasks import conditions  # noqa: PLC0415  # a plain get does without

        conditions.answer_no(session, conditions.MISSING)
    session.streams.write(response.kvs[0].value)
