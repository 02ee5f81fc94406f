"""schedule: show the past and next runs of schedules (recurring tasks)."""

import os
from dataclasses import asdict
from datetime import UTC, datetime
from typing import TypeVar

from pykvctl.connection.client import NANOSECOND, seconds
from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import Group
from pykvctl.output.table import draw_table
from pykvctl.session import Session
from pykvd.client.core.engine import Engine
from pykvd.client.core.steps import Plan
from pykvd.client.schedules.records import Run
from pykvd.client.schedules.status import ScheduleStatus, list_schedules, schedule_status
from pykvd.common.etcd.methods import TXN
from pykvd.common.gotext.quoting import quote, visible

T = TypeVar("T")

_COLUMNS = "name", "expression", "last run", "host", "duration", "error", "running", "next run"
_NONE = "-"

schedule = Group(
    "schedule",
    short_help="Runs and shows recurring tasks",
    extra={"run": "pykvctl.commands.schedule_run:run"},
)


@schedule.command(
    "status",
    usage="status <name>",
    short_help="Shows a schedule's last run and its next time",
    help="The name is that of `schedule run` or schedule(). Times are in the schedule's zone.\n"
    "The next run is overdue if no process has taken it up.",
)
def status(session: Session, args: list[str]) -> None:
    """Print one schedule, with a line for each field, such as its last run and its next."""
    if len(args) != 1 or not args[0]:
        raise BadArgumentsError("schedule status needs the name of one schedule")
    found = _run(session, schedule_status(_engine(session), os.fsencode(args[0])))
    if found is None:
        raise CommandError(
            f"there is no schedule {quote(args[0])}",
            hint='"pykvctl schedule list" lists the names; give a namespace with --url',
        )
    cells = dict(zip(_COLUMNS, _row(found), strict=True))
    if found.attempts:
        cells["attempts"] = str(found.attempts)
        cells["last success"] = _start_of(found.last_success)
    if session.printer.name == "table":
        session.streams.write(draw_table(list(cells), [list(cells.values())]).encode())
    else:
        session.printer.report(map("\t".join, cells.items()), _json(found))


@schedule.command(
    "list",
    usage="list [prefix]",
    short_help="Lists the schedules below a prefix",
    help=f"One line per schedule: {', '.join(_COLUMNS)}.\n"
    "The command reads the names of all keys below the prefix.",
)
def list_(session: Session, args: list[str]) -> None:
    """Print the schedules below a prefix, one in a line."""
    if len(args) > 1:
        raise BadArgumentsError("schedule list takes at most one prefix")
    found = _run(session, list_schedules(_engine(session), os.fsencode(args[0] if args else "")))
    rows = [_row(each) for each in found]
    if session.printer.name == "table":
        session.streams.write(draw_table(_COLUMNS, rows).encode())
    else:
        session.printer.report(map("\t".join, rows), {"schedules": list(map(_json, found))})


def _engine(session: Session) -> Engine:
    engine = session.client.engine
    engine.timeout = seconds(session.full_timeout_s) or NANOSECOND
    return engine


def _run(session: Session, plan: Plan[T]) -> T:
    return session.client.run_logged(plan, TXN.path)


def _row(found: ScheduleStatus) -> list[str]:
    """Return a schedule's row of the table: one cell for each name in `_COLUMNS`."""
    run = found.last_run
    cells = [
        os.fsdecode(found.name),
        f"{found.expression} ({found.zone})" if found.expression else _NONE,
        _start_of(run),
        _process(run) if run else _NONE,
        f"{run.seconds:.3f}s" if run and run.seconds is not None else _NONE,
        run.error if run and run.error else _NONE,
        _running(found),
        _next_run(found),
    ]
    return list(map(visible, cells))


def _start_of(run: Run | None) -> str:
    return _time(run.started or run.period) if run else "never"


def _process(run: Run) -> str:
    return f"{run.host} (pid {run.pid})"


def _running(found: ScheduleStatus) -> str:
    if run := found.current_run:
        return f"yes, since {_start_of(run)} on {_process(run)}"
    return "yes" if found.running else "no"


def _next_run(found: ScheduleStatus) -> str:
    if found.next_run is None:
        return _NONE
    is_overdue = not found.running and found.next_run < datetime.now(UTC)
    return _time(found.next_run) + (" (overdue)" if is_overdue else "")


def _time(moment: datetime) -> str:
    return moment.isoformat(timespec="seconds")


def _json(found: ScheduleStatus) -> dict[str, object]:
    return asdict(found, dict_factory=lambda items: {name: _plain(each) for name, each in items})


def _plain(value: object) -> object:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return value.isoformat() if isinstance(value, datetime) else value
