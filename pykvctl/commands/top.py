"""top: the status of the cluster's members, refreshed periodically."""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvctl.commands.load import show_usage
from pykvctl.connection.cluster import addressed_endpoints
from pykvctl.connection.dialling import reason_of
from pykvctl.connection.endpoints import Endpoint, parse_endpoint
from pykvctl.connection.members import known_members
from pykvctl.connection.metrics import fetch_metrics
from pykvctl.connection.remote import ask
from pykvctl.errors import BadArgumentsError, RequestError
from pykvctl.options.command import command, flag
from pykvctl.output.rows import yes_no
from pykvctl.session import Session
from pykvctl.terminal.fancy import console_on
from pykvctl.terminal.interrupts import interruptible
from pykvd.common.etcd.methods import STATUS
from pykvd.common.flags.values import BOOL, DURATION, INT, STRING
from pykvd.common.gotext.durations import SECOND
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import visible
from pykvd.common.terminals import is_fancy
from pykvd.doctor.samples import Samples
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from rich.table import Table

TITLES = (
    "endpoint",
    "id",
    "leader",
    "term",
    "index",
    "lag",
    "requests/s",
    "db size",
    "in use",
    "note",
    "release",
    "level",
    "name",
    "latency",
)
NOTE = TITLES.index("note")
#: Columns that are left out on a narrow terminal, in this order.
EXPENDABLE = (
    "term",
    "in use",
    "index",
    "id",
    "db size",
    "endpoint",
    "requests/s",
    "level",
    "release",
    "latency",
    "lag",
)
#: The padding that the table adds to the text of each cell, in characters.
MARGIN = 2
#: The note column is counted with at most this width, because longer notes can be wrapped.
NOTE_WIDTH = 20
#: The metric, named as in etcd, that counts every gRPC call a member has handled.
REQUESTS = "grpc_server_handled_total"
#: Each sample adds one Status call to the member's request count, which the rate leaves out.
OWN_REQUESTS = 1
PARALLEL = 16


@dataclass(frozen=True)
class RunningRelease:
    """The pykvd version and build that a member runs, and its feature levels.

    Releases 0.1.0 and 0.2.0 report no build, and have feature level 1.
    """

    version: str
    build: str
    level: int
    highest_level: int
    holds_level: bool

    @classmethod
    def of(cls, metrics: Samples, sums: dict[str, float]) -> "RunningRelease | None":
        """Read a member's release and feature level from its metrics; None if it is not pykvd."""
        version = metrics.label("pykvd_version", "version")
        if not version:
            return None
        return cls(
            version,
            metrics.label("pykvd_build_info", "build"),
            int(sums.get("pykvd_feature_level", 1)),
            int(sums.get("pykvd_feature_level_highest", 1)),
            bool(sums.get("pykvd_feature_level_held")),
        )

    def cells(self) -> list[str]:
        """Return the table cells "release" and "level".

        The level is the cluster's agreed one, followed by a higher one that the member could apply.
        """
        highest = f" of {self.highest_level}" if self.highest_level > self.level else ""
        held = ", held" if self.holds_level else ""
        return [visible(f"{self.version} {self.build}".strip()), f"{self.level}{highest}{held}"]

    def value(self) -> dict[str, object]:
        """Return the release and the feature levels as fields for JSON output."""
        return {
            "release": self.version,
            "build": self.build,
            "level": self.level,
            "highestLevel": self.highest_level,
            "holdsLevel": self.holds_level,
        }


@dataclass(frozen=True)
class Reading:
    """One sample of one endpoint; without a response, `status` is None and `error` the reason.

    `requests` is the number of calls answered since its start, None if it is unknown.
    """

    endpoint: str
    at: float
    status: rpc.StatusResponse | None
    requests: float | None
    error: str
    release: RunningRelease | None = None
    name: str = ""
    latency_s: float | None = None
    """The latency of the Status call."""


@dataclass(frozen=True)
class Row:
    """The displayed values of one endpoint; None if unknown."""

    endpoint: str
    status: rpc.StatusResponse | None
    lag: int | None
    requests_per_s: float | None
    note: str
    release: RunningRelease | None = None
    name: str = ""
    latency_s: float | None = None

    def cells(self) -> list[str]:
        """Return the row's table cells as texts, in the order of `TITLES`."""
        status = self.status
        name = visible(self.name or self.endpoint)
        if status is None:
            return [
                visible(self.endpoint),
                *["-"] * (NOTE - 1),
                visible(self.note),
                "-",
                "-",
                name,
                "-",
            ]
        rate = self.requests_per_s
        return [
            visible(self.endpoint),
            f"{status.header.member_id:x}",
            yes_no(status.leader == status.header.member_id),
            str(status.raftTerm),
            str(status.raftIndex),
            str(self.lag),
            "-" if rate is None else f"{rate:.0f}",
            human_bytes(status.dbSize),
            human_bytes(status.dbSizeInUse),
            visible(self.note) or "-",
            *(self.release.cells() if self.release else ("-", "-")),
            name,
            "-" if self.latency_s is None else f"{self.latency_s * 1000:.1f}ms",
        ]

    def value(self) -> object:
        """Return the row as an object for JSON output."""
        status = self.status
        if status is None:
            return {"endpoint": self.endpoint, "error": self.note, "name": self.name}
        return {
            "endpoint": self.endpoint,
            "id": status.header.member_id,
            "leader": status.leader == status.header.member_id,
            "term": status.raftTerm,
            "index": status.raftIndex,
            "lag": self.lag,
            "requestsPerSecond": self.requests_per_s,
            "dbSize": status.dbSize,
            "dbSizeInUse": status.dbSizeInUse,
            "errors": list(status.errors),
            **(self.release.value() if self.release else {}),
            "name": self.name,
            "latencySeconds": self.latency_s,
        }


def compare(before: list[Reading], now: list[Reading]) -> list[Row]:
    """Return a table row for each endpoint's sample, with rates since the previous sample."""
    answered = [each.status for each in now if each.status is not None]
    newest = max((status.raftIndex for status in answered), default=0)
    earlier = {each.endpoint: each for each in before}
    return [_row(each, earlier.get(each.endpoint), newest) for each in now]


def _row(now: Reading, before: Reading | None, newest: int) -> Row:
    if now.status is None:
        return Row(now.endpoint, None, None, None, now.error, name=now.name)
    rate = None
    if before is not None and before.requests is not None and now.requests is not None:
        # The request count falls when the member restarts; show a rate of 0 then.
        answered = max(0.0, now.requests - before.requests - OWN_REQUESTS)
        rate = answered / max(now.at - before.at, 1e-9)
    note = " ".join([*(["learner"] if now.status.isLearner else []), *now.status.errors]).strip()
    lag = newest - now.status.raftAppliedIndex
    return Row(now.endpoint, now.status, lag, rate, note, now.release, now.name, now.latency_s)


@command(
    "top",
    usage="top [options]",
    short_help="Shows each member's throughput, latency and replication lag",
    help="On a terminal it refreshes until Ctrl-C; otherwise it prints once. Lag is the number of\n"
    "log entries that a member has yet to apply. Requests/s, the release and the feature\n"
    "level come from /metrics on the client port. Latency is the round-trip time of the\n"
    "status request.\n"
    "\n"
    "With --by it breaks down the load, which all members sample in each interval: a time of\n"
    "100% equals one fully busy member. With auth on this requires the root role.",
)
@flag("--cluster", type=BOOL, default=True, help="All members, not only those of --endpoints")
@flag("--interval", type=DURATION, default=SECOND, help="Refresh interval")
@flag("--count", type=INT, default=0, help="Updates to show (0: until Ctrl-C; one in a pipe)")
@flag("--by", type=STRING, default="", help="Show the load by client, user or prefix")
@flag("--limit", type=INT, default=20, help="With --by: maximum number of rows")
@flag("--depth", type=INT, default=2, help="With --by prefix: slashes in a prefix")
def top(
    session: Session,
    args: list[str],
    cluster: bool,
    interval: int,
    count: int,
    by: str,
    limit: int,
    depth: int,
) -> None:
    """Show the members' status and request rates, refreshing in place on a terminal."""
    if args:
        raise BadArgumentsError("top command accepts no arguments")
    if interval <= 0:
        raise BadArgumentsError("--interval must be above 0")
    if by:
        show_usage(session, by, interval, count, limit, depth)
        return
    endpoints = addressed_endpoints(session, cluster=cluster)
    members = known_members(session.client, session.flags.dial_timeout / SECOND)
    updates = _sample_rows(lambda: _read(session, endpoints, members), interval / SECOND)
    stdout = session.streams.stdout
    printer = session.printer
    if printer.name == "simple" and is_fancy(stdout, session.environ):
        _refresh(session, updates, count)
        return
    for _, rows in zip(range(count or 1), updates, strict=False):
        lines = ["\t".join(TITLES), *("\t".join(row.cells()) for row in rows)]
        printer.report(lines, [row.value() for row in rows])


def _sample_rows(read: Callable[[], list[Reading]], interval_s: float) -> Iterator[list[Row]]:
    """Yield rows at each interval; the first after one interval, as rates need two samples."""
    before = read()
    while True:
        time.sleep(interval_s)
        now = read()
        yield compare(before, now)
        before = now


def _read(session: Session, endpoints: list[Endpoint], members: list[rpc.Member]) -> list[Reading]:
    with ThreadPoolExecutor(PARALLEL) as pool:
        return list(pool.map(lambda each: _read_one(session, each, members), endpoints))


def _read_one(session: Session, endpoint: Endpoint, members: list[rpc.Member]) -> Reading:
    timeout_s = session.flags.dial_timeout / SECOND
    started = time.monotonic()
    try:
        status = ask(session.client, endpoint, STATUS, rpc.StatusRequest(), timeout_s, quiet=True)
    except RequestError as error:
        names = (
            m.name
            for m in members
            for url in m.clientURLs
            if parse_endpoint(url).address == endpoint.address
        )
        reason = reason_of(error.details).rpartition("connect: ")[2]
        return Reading(endpoint.text, time.monotonic(), None, None, reason, name=next(names, ""))
    latency_s = time.monotonic() - started
    name = next((each.name for each in members if status.header.member_id == each.ID), "")
    metrics = Samples("" if endpoint.remote else fetch_metrics(endpoint, session.flags, timeout_s))
    sums = metrics.sums()
    release = RunningRelease.of(metrics, sums)
    return Reading(
        endpoint.text, time.monotonic(), status, sums.get(REQUESTS), "", release, name, latency_s
    )


def _refresh(session: Session, updates: Iterator[list[Row]], count: int) -> None:
    """Redraw the table in place until Ctrl-C, which is no error, or `count` times."""
    from rich.live import Live  # noqa: PLC0415

    with (
        interruptible(),
        console_on(session.streams.stdout) as console,
        Live(_table([], console.width), console=console, auto_refresh=False) as live,
        suppress(KeyboardInterrupt),
    ):
        for number, rows in enumerate(updates, 1):
            live.update(_table(rows, console.width), refresh=True)
            if number == count:
                return


def _table(rows: list[Row], width: int) -> "Table":
    from rich.table import Table  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    cells = [row.cells() for row in rows]
    shown = sorted(fitting(cells, width), key=lambda at: TITLES[at] != "name")
    table = Table(box=None, header_style="bold", caption="Ctrl-C ends", caption_justify="left")
    for at in shown:
        left = TITLES[at] in {"name", "endpoint", "id", "note", "release", "level"}
        table.add_column(
            TITLES[at].upper(), justify="left" if left else "right", no_wrap=TITLES[at] != "note"
        )
    for row, texts in zip(rows, cells, strict=True):
        leads = row.status is not None and row.status.leader == row.status.header.member_id
        style = "red" if row.status is None else "green" if leads else ""
        table.add_row(*(Text(texts[at]) for at in shown), style=style)
    return table


def fitting(rows: list[list[str]], width: int) -> list[int]:
    """The positions of the columns that fit a line of this width, in order.

    Whole columns are left out, so that the others stay readable: the notes if there are none,
    release and level unless a rollout is under way, then those in `EXPENDABLE`. Existing notes may
    be wrapped.
    """

    def taken(at: int) -> int:
        longest = max(map(len, [TITLES[at], *(cells[at] for cells in rows)]))
        return MARGIN + (min(longest, NOTE_WIDTH) if at == NOTE else longest)

    shown = list(range(len(TITLES)))
    empty = [NOTE] if all(cells[NOTE] == "-" for cells in rows) else []
    releases = {tuple(cells[NOTE + 1 : NOTE + 3]) for cells in rows} - {("-", "-")}
    rolls_out = len(releases) > 1 or any(not level.isdigit() for _, level in releases)
    settled = [] if rolls_out else [TITLES.index("level"), TITLES.index("release")]
    for at in dict.fromkeys([*empty, *settled, *map(TITLES.index, EXPENDABLE)]):
        if sum(map(taken, shown)) <= width:
            break
        shown.remove(at)
    return shown
