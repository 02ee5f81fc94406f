"""Parses times on the command line, finds their revisions, and shows a search's progress."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, date, datetime
from datetime import time as time_of_day

from pykvctl.connection.client import Client, seconds
from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_keys
from pykvd.client.core.steps import Plan
from pykvd.client.errors import Compacted, Unimplemented
from pykvd.client.history import history
from pykvd.client.history.reverting import oldest_revision
from pykvd.common.gotext.durations import parse_span
from pykvd.common.gotext.quoting import quote
from pykvd.common.hints import FROM_BACKUP

_NS = 1_000_000_000
#: Seconds before a search of the history shows a progress bar. Even the shortest search, at a
#: prefix without writes, takes 0.3 s.
QUIET_S = 0.5
# The accepted forms of a time. `fromisoformat` alone accepts too much: it reads 14.20 as
# 14:00:00.2, and 14-05 as 14:00 in the zone -05.
_TIME = re.compile(
    r"""
    (?P<date> \d{4} (-\d\d-\d\d | \d{4} | -?W\d\d(-?\d)?) )?
    (
        (?(date) [^\d+] | (?=\d\d:) )                   # without a date, a clock needs a colon
        (?P<hour> \d\d ) (?!-\d\d$)                     # 5:43 might mean the afternoon
        (
            (?P<mark> [:.]? ) (?P<minute> \d\d )
            ( (?P=mark) (?P<second> \d\d ([.,]\d+)? ) )?
        )?
        ( \ ? (?P<zone> Z | [+-] (0\d|1[0-4]|\d\d(?=.)) (:?\d\d){0,2} ) )?
    )?
    """,
    re.VERBOSE | re.ASCII,
)


class CompactedError(CommandError):
    """The requested time lies in the part of the history that has been compacted."""


def parse_time(text: str, now_ns: int) -> int:
    """Nanoseconds since the epoch of a time or an age; raises BadArgumentsError.

    `10m`, `1d12h` or `2d ago`; `2026-01-01`, `2026-01-01T10:00`, or `10:00` for today, in the local
    time zone unless one is given (`2026-01-01T10:00Z`).
    """
    with suppress(ValueError):
        return now_ns - parse_span(text.removesuffix(" ago"))
    if text and (found := _TIME.fullmatch(text)):
        with suppress(ValueError, OverflowError, OSError):
            time_ns = _nanoseconds(found, now_ns)
            if time_ns > now_ns and not found["date"]:
                raise BadArgumentsError(f"{quote(text)} is in the future today; add the date")
            return time_ns
    raise BadArgumentsError(
        f"bad time {quote(text)}, expecting an age as 10m or 2d, or a time as 2026-01-01T10:00"
    )


def _nanoseconds(found: re.Match[str], now_ns: int) -> int:
    parts = found.groupdict("")
    clock = time_of_day.fromisoformat(
        "{hour:0>2}:{minute:0>2}:{second:0>2}{zone}".format_map(parts)
    )
    today = datetime.fromtimestamp(now_ns // _NS, clock.tzinfo)
    moment = datetime.combine(date.fromisoformat(parts["date"]) if parts["date"] else today, clock)
    return int(moment.timestamp()) * _NS + moment.microsecond * 1000


def read_time(session: Session, text: str, now_ns: int) -> int:
    """Parse a time or an age, and show on a terminal which local time it was taken for."""
    time_ns = parse_time(text, now_ns)
    if session.streams.stderr.isatty():
        # Print nothing for a time outside the years 1 to 9999, which `datetime` cannot represent.
        with suppress(ValueError, OverflowError, OSError):
            local = datetime.fromtimestamp(time_ns // _NS, UTC).astimezone()
            session.streams.error_line(f"{quote(text)} is {local:%Y-%m-%d %H:%M:%S %z}")
    return time_ns


def format_time(time_ns: int) -> str:
    """A time in UTC, to the second."""
    return datetime.fromtimestamp(time_ns // _NS, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def revision_at(
    session: Session, text: str, now_ns: int, timeout_s: float | None, instead: str = "use --rev"
) -> int:
    """The newest revision at the time in `text`; raises CommandError."""
    client = session.client
    time_ns = read_time(session, text, now_ns)
    if time_ns > now_ns:
        raise BadArgumentsError(f"{quote(text)} is in the future")
    try:
        return client.run(_explained(client, time_ns, timeout_s, instead))
    except RequestError as error:
        told = str(error)
        raise CommandError(told if told == error.details else f"{told} ({error.details})") from None


def _explained(client: Client, time_ns: int, timeout_s: float | None, instead: str) -> Plan[int]:
    try:
        return (yield from history.revision_at(client.engine, time_ns, seconds(timeout_s)))
    except Unimplemented:
        text = f"only pykvd knows the revision of a time, this server does not; {instead}"
        raise CommandError(text) from None
    except Compacted as error:
        raise CompactedError(str(error)) from None


@contextmanager
def naming_oldest(session: Session, prefix: bytes) -> Iterator[None]:
    """Add a hint with the oldest available revision to a "compacted" error from the block."""
    try:
        yield
    except (CompactedError, RequestError) as error:
        if isinstance(error, RequestError) and not error.is_a(Compacted):
            raise
        client = session.client
        oldest = client.run(oldest_revision(client.engine, prefix, seconds(session.full_timeout_s)))
        available = f"the oldest available revision is {oldest}; " if oldest else ""
        raise CommandError(str(error), hint=available + FROM_BACKUP) from None


@contextmanager
def progress_of_search(session: Session) -> Iterator[Callable[[int, int], None]]:
    """A progress bar for revisions, which appears on a terminal once a search has become long."""
    began = time.monotonic()
    show: Callable[[int, int], None] | None = None
    with ExitStack() as stack:

        def update(done: int, total: int) -> None:
            nonlocal show
            if show is None and time.monotonic() - began >= QUIET_S:
                show = stack.enter_context(progress_of_keys(session, "searching", unit="revisions"))
            if show:
                # Show the progress bar without a total while no revision is reported as searched: a
                # server reports how far its search of the history has come only once it has found a
                # change.
                show(done, total if done else 0)

        yield update
