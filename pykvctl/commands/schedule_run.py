"""schedule run: run a command once in each period, however many hosts do the same."""

import os
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from functools import cache
from typing import TYPE_CHECKING, cast

from pykvctl.connection.attempts import request_error
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.session import Session
from pykvctl.tasks import services
from pykvctl.tasks.locking import lease_maker
from pykvctl.terminal.interrupts import recording
from pykvctl.terminal.programs import run_program
from pykvd.client.errors import EtcdError
from pykvd.client.inputs.durations import parse_seconds
from pykvd.client.recipes.session import Session as LeaseSession
from pykvd.client.schedules.periods import Periods
from pykvd.client.schedules.scheduling import TTL, Schedule
from pykvd.client.services.error_texts import storable
from pykvd.client.sync import schedules
from pykvd.common.flags.values import STRING
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from pykvd.client.core.steps import Signal

_USAGE = "run [options] <name> <when> -- <command> [args...]"
_CRON_FIELDS = 5


class _Stop:
    """The event `stop` of the library's schedule, which only polls it: set by the first signal."""

    def __init__(self, signals: list[int]) -> None:
        self._signals = signals

    def is_set(self) -> bool:
        """Whether a signal has come."""
        return bool(self._signals)


@command(
    "run",
    usage=_USAGE,
    short_help="Runs a command once in each period, however many hosts do this",
    help="<when> is a cron expression in quotes, or the length of a period, such as 10m. The\n"
    "command gets ETCD_SCHEDULE_PERIOD. As under cron, a run that fails is not repeated.\n"
    "The first signal waits for a run to end, and a second signal ends the run.",
)
@flag("--tz", type=STRING, default="UTC", help="Zone of the expression, such as Europe/Paris")
def run(session: Session, args: list[str], tz: str) -> None:
    """Compete for each period of a schedule, and run the command in those that this host wins."""
    (name, when), program = services.split(session, args, 2, f"schedule {_USAGE}")
    if not (name and program):
        raise services.wrong_usage(f"schedule {_USAGE}")
    periods = _periods(when, _zone(tz))
    with services.connected(session) as client, recording(services.ENDING) as signals:

        @cache
        def tell_of_waiting() -> None:
            with suppress(OSError):
                session.streams.error_line(f"Waiting for {program[0]}; another signal ends it")

        # A lost lock does not end the command: with one attempt, no host would make up for the run.
        def must_end() -> bool:
            if len(signals) == 1:
                tell_of_waiting()
            return len(signals) > 1

        def run_once(period: datetime, _held: object) -> None:
            variables = {**session.environ, "ETCD_SCHEDULE_PERIOD": period.isoformat()}
            _, failure = run_program(program, variables, must_end, is_shielded=True)
            if failure:
                raise storable(ChildProcessError(failure))

        leases = LeaseSession(client.engine, TTL, None, lease_maker(client))
        try:
            runs = Schedule(os.fsencode(name), periods, 1, leases, cast("Signal", _Stop(signals)))
        except ValueError as error:
            raise BadArgumentsError(str(error)) from None
        try:
            schedules.schedule(client.runner, runs, run_once)
        except EtcdError as error:
            raise request_error(error) from None


def _periods(when: str, zone: tzinfo) -> Periods:
    try:
        is_cron = len(when.split()) >= _CRON_FIELDS or when.startswith("@")
        periods = Periods(when if is_cron else _length(when), zone)
        # Only this call parses all of a cron expression.
        periods.around(datetime.now(UTC))
    except ValueError as error:
        raise BadArgumentsError(str(error)) from None
    return periods


def _length(when: str) -> float:
    try:
        return parse_seconds("when", when)
    except ValueError:
        raise BadArgumentsError(
            "when: expected a cron expression in quotes, or a length: '0 3 * * *', @daily or 10m"
        ) from None


def _zone(name: str) -> tzinfo:
    # UTC must work on a host without a database of time zones.
    if name == "UTC":
        return UTC
    from zoneinfo import ZoneInfo  # noqa: PLC0415 - a Python may lack it

    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise BadArgumentsError(
            f"--tz: this host knows no time zone {quote(name)}: give a name such as Europe/Paris, "
            "and install tzdata"
        ) from None
