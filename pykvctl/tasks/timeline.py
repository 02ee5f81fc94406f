"""Times on the command line, the revision that was the newest at one, and searches of the past."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime

from pykvctl.connection.client import Client, seconds
from pykvctl.errors import BadArgumentsError, CommandError, RequestError
from pykvctl.session import Session
from pykvctl.terminal.fancy import progress_of_keys
from pykvd.client.core.steps import Plan
from pykvd.client.errors import Compacted, Unimplemented
from pykvd.client.services import history
from pykvd.common.gotext.durations import parse_span
from pykvd.common.gotext.quoting import quote

_NS = 1_000_000_000
#: Seconds before a search shows a bar; the shortest at a quiet prefix takes 0.3.
QUIET_S = 0.5


class CompactedError(CommandError):
    """A time is older than the kept history."""


def parse_time(text: str, now_ns: int) -> int:
    """Nanoseconds since the epoch of a time or an age; raises BadArgumentsError.

    `10m`, `2d` or `1d12h` ago; `2026-01-01`, `2026-01-01T10:00`, in the local time zone unless one
    is given (`2026-01-01T10:00Z`).
    """
    with suppress(ValueError):
        return now_ns - parse_span(text)
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise BadArgumentsError(
            f"bad time {quote(text)}, expecting an age as 10m or 2d, or a time as 2026-01-01T10:00"
        ) from None
    return int(moment.timestamp()) * _NS + moment.microsecond * 1000


def format_time(time_ns: int) -> str:
    """A time in UTC, to the second."""
    return datetime.fromtimestamp(time_ns // _NS, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def revision_at(
    client: Client, text: str, now_ns: int, timeout_s: float | None, instead: str = "use --rev"
) -> int:
    """The newest revision at the time in `text`; raises CommandError."""
    time_ns = parse_time(text, now_ns)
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
                # Until it has found a change, a server does not tell how far it has come.
                show(done, total if done else 0)

        yield update
