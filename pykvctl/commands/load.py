"""slow, and the tables of `top --by`: which clients cause the load."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.output.table import draw_table
from pykvctl.session import Session
from pykvctl.tasks.revision_times import format_time
from pykvctl.terminal.fancy import console_on
from pykvctl.terminal.interrupts import interruptible
from pykvctl.terminal.tables import whole_table
from pykvd.client.errors import Unimplemented
from pykvd.common.etcd import methods
from pykvd.common.etcd.methods import Method, Req, Resp
from pykvd.common.flags.values import INT
from pykvd.common.gotext.durations import MILLISECOND, SECOND
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import visible
from pykvd.common.terminals import is_fancy
from pykvd.pb import pykvd_pb2 as pb

TOP = Method(methods.OVERVIEW_TOP, pb.TopRequest, pb.TopResponse, repeatable=True)
SLOW = Method(
    methods.OVERVIEW_SLOW, pb.SlowRequestsRequest, pb.SlowRequestsResponse, repeatable=True
)
GROUPS = {
    "client": pb.TopRequest.CLIENT,
    "user": pb.TopRequest.USER,
    "prefix": pb.TopRequest.PREFIX,
}
USAGE_TITLES = ("requests/s", "bytes/s", "time", "watches", "members")
SLOW_TITLES = (
    "time",
    "member",
    "client",
    "user",
    "method",
    "took",
    "sent",
    "received",
    "status",
    "request",
)
#: Columns that are aligned to the right on a terminal.
NUMBERS = frozenset({"requests/s", "bytes/s", "time", "watches"})


def show_usage(
    session: Session, by: str, interval: int, count: int, limit: int, depth: int
) -> None:
    """Print the load by client, user or prefix; on a terminal, in place until Ctrl-C."""
    if by not in GROUPS:
        raise BadArgumentsError("--by must be client, user or prefix")
    _check_range("--limit", limit, 1000)
    _check_range("--depth", depth, 16)
    if not MILLISECOND <= interval <= 60 * SECOND:
        raise BadArgumentsError("with --by, --interval must be between 1ms and 1m")
    request = pb.TopRequest(
        by=GROUPS[by], milliseconds=interval // MILLISECOND, limit=limit, depth=depth
    )
    titles = (by, *USAGE_TITLES)
    samples = _samples(session, request)
    if session.printer.name == "simple" and is_fancy(session.streams.stdout, session.environ):
        _refresh(session, titles, islice(samples, count if count > 0 else None))
        return
    for sample in islice(samples, max(count, 1)):
        values = [_usage_value(row, sample.milliseconds / 1000) for row in sample.rows]
        _print(session, titles, _usage_cells(sample), values, sample.silent)


def _check_range(name: str, value: int, most: int) -> None:
    if not 1 <= value <= most:
        raise BadArgumentsError(f"{name} must be between 1 and {most}")


def _samples(session: Session, request: pb.TopRequest) -> Iterator[pb.TopResponse]:
    while True:
        yield _call(session, TOP, request, request.milliseconds / 1000)


def _usage_cells(sample: pb.TopResponse) -> list[list[str]]:
    seconds = sample.milliseconds / 1000
    return [
        [
            visible(row.name),
            f"{row.requests / seconds:.0f}",
            human_bytes(round(row.bytes / seconds)),
            f"{row.time_us / 1e6 / seconds:.1%}",
            str(row.watches),
            visible(",".join(row.members)),
        ]
        for row in sample.rows
    ]


def _usage_value(row: pb.Usage, seconds: float) -> object:
    return {
        "name": row.name,
        "requestsPerSecond": row.requests / seconds,
        "bytesPerSecond": row.bytes / seconds,
        "timeShare": row.time_us / 1e6 / seconds,
        "watches": row.watches,
        "members": list(row.members),
    }


def _refresh(session: Session, titles: Sequence[str], samples: Iterator[pb.TopResponse]) -> None:
    from rich.live import Live  # noqa: PLC0415

    with (
        interruptible(),
        console_on(session.streams.stdout) as console,
        Live(console=console, auto_refresh=False) as live,
        suppress(KeyboardInterrupt),
    ):
        for sample in samples:
            rows = [(cells, "") for cells in _usage_cells(sample)]
            table = whole_table(titles, rows, console.width, right=NUMBERS)
            caption = f"{_silence(sample.silent)}; Ctrl-C ends".removeprefix("; ")
            table.append(f"\n{caption}", "table.caption")
            live.update(table, refresh=True)


@command(
    "slow",
    usage="slow [options]",
    short_help="Lists the recent slow requests of all members",
    help="Lists requests slower than their member's --warning-unary-request-duration (default\n"
    "300ms), newest last. Values are never shown. With auth on it requires the root role.",
)
@flag("--limit", type=INT, default=20, help="Maximum number of requests")
def slow(session: Session, args: list[str], limit: int) -> None:
    """Print the last slow requests."""
    if args:
        raise BadArgumentsError("slow command accepts no arguments")
    _check_range("--limit", limit, 1000)
    response = _call(session, SLOW, pb.SlowRequestsRequest(limit=limit))
    rows = [_slow_cells(each) for each in response.requests]
    values = [_slow_value(each) for each in response.requests]
    _print(session, SLOW_TITLES, rows, values, response.silent)


def _slow_cells(each: pb.SlowRequest) -> list[str]:
    cells = [format_time(each.time_ns), each.member, each.address, each.user, each.method]
    cells += [f"{each.took_us / 1e6:.3f}s", human_bytes(each.request_bytes)]
    cells += [human_bytes(each.response_bytes), each.status, each.request]
    return [visible(cell) or "-" for cell in cells]


def _slow_value(each: pb.SlowRequest) -> object:
    return {
        "time": format_time(each.time_ns),
        "member": each.member,
        "client": each.address,
        "user": each.user,
        "method": each.method,
        "seconds": each.took_us / 1e6,
        "requestBytes": each.request_bytes,
        "responseBytes": each.response_bytes,
        "status": each.status,
        "request": each.request,
    }


def _call(session: Session, method: Method[Req, Resp], request: Req, seconds: float = 0.0) -> Resp:
    """Call a load-reporting method, with a timeout that is longer by the `seconds` it samples."""
    try:
        return session.client.unary(method, request, session.full_timeout_s + seconds)
    except RequestError as error:
        if error.is_a(Unimplemented):
            raise CommandError(
                "this server does not report its load: that needs pykvd 0.3"
            ) from None
        raise


def _silence(silent: Sequence[str]) -> str:
    return visible(f"no answer from {', '.join(silent)}") if silent else ""


def _print(
    session: Session,
    titles: Sequence[str],
    rows: list[list[str]],
    values: list[object],
    silent: Sequence[str],
) -> None:
    if silent:
        session.streams.error_line(f"Warning: {_silence(silent)}")
    if session.printer.name == "table":
        session.streams.write(draw_table(titles, rows).encode())
    else:
        session.printer.report(["\t".join(cells) for cells in (titles, *rows)], values)
