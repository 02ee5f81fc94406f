"""Describes schedules for `pykvctl schedule` and the console, from their keys alone."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.recipes.discovery import Found, find_keys
from pykvd.client.recipes.waiting import commit
from pykvd.client.schedules.records import READS, Keys
from pykvd.client.services import batches
from pykvd.client.services.recipe_keys import ATTEMPT, RECORD
from pykvd.client.txn import Draft

if TYPE_CHECKING:
    from datetime import datetime

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.schedules.records import Run, State

_ENDING: Final = re.compile(rb"(%b|%b)\Z" % (RECORD, ATTEMPT))


@dataclass(frozen=True)
class ScheduleStatus:
    """What a schedule has done and will do. pykvd 0.15.0 stores no expression, zone or next run."""

    name: bytes
    expression: str | None = None
    """A five-field cron expression, or the length of a period, as in `every 1h`."""
    zone: str | None = None
    last_run: Run | None = None
    """The latest run that has ended, with or without an error."""
    last_success: Run | None = None
    running: bool = False
    current_run: Run | None = None
    """The run that is under way; None also if its process has not written `last-attempt`."""
    attempts: int = 0
    """How many runs were begun for the period last tried; 0 once one of them has succeeded."""
    next_run: datetime | None = None
    """When the next period or retry is due; in the past if no process has started that run."""


def schedule_status(engine: Engine, name: Data) -> Plan[ScheduleStatus | None]:
    """Describe one schedule; None if it has no keys.

    Raises NameConflict if one of its keys has a value that no schedule has written.
    """
    keys = Keys(name)
    state = yield from keys.read(engine)
    return _described(keys.name, state) if state.exists else None


def list_schedules(engine: Engine, prefix: bytes = b"") -> Plan[list[ScheduleStatus]]:
    """Describe the schedules below `prefix`, sorted by name; this lists all keys below it."""
    found = yield from find_schedules(engine, prefix)
    return (yield from describe_schedules(engine, sorted(found.names)))


def find_schedules(engine: Engine, prefix: bytes, since: int = 0) -> Plan[Found]:
    """Find each NAME whose `NAME/last-run` or `NAME/last-attempt` was put after revision `since`.

    Values are not read, so a result may be another program's key instead of a schedule.
    """
    keys, revision = yield from find_keys(engine, prefix, _ENDING, since)
    return Found({key.rpartition(b"/")[0] for key in keys}, revision)


def describe_schedules(engine: Engine, names: list[bytes]) -> Plan[list[ScheduleStatus]]:
    """Describe the schedules with these names, in few requests; omit names of no schedule."""
    # `Keys` removes one final slash from a name. Append one, so that a name which itself ends with
    # a slash is not shortened.
    wanted = [Keys(name + b"/") for name in names]
    found = []

    def send(some: slice, _: int) -> Plan[None]:
        reads = [read for keys in wanted[some] for read in keys.reads()]
        done = yield from commit(engine, Draft().then(*reads))
        for at, keys in enumerate(wanted[some]):
            with suppress(errors.NameConflict):  # another program's key, named like ours
                state = keys.state_of(done.responses[READS * at : READS * (at + 1)])
                if state.exists:
                    found.append(_described(keys.name, state))

    # Estimate each schedule's request bytes. Its reads name `READS + 1` keys, because one of them
    # is a range, with a start key and an end key.
    sizes = [(READS + 1) * (len(keys.attempt) + batches.OP_BYTES) for keys in wanted]
    yield from batches.in_batches(engine, sizes, send, lambda max_ops: max_ops // READS)
    return found


def _described(name: bytes, state: State) -> ScheduleStatus:
    record = state.record
    attempt = state.attempt
    last_run = last_success = record.run if record else None
    current_run = None
    if attempt and state.is_locked and not attempt.run.error:
        current_run = attempt.run
        last_run = attempt.previous or last_success
    elif attempt:
        last_run = attempt.failed_run
    # The keys `last-run` and `last-attempt` both store a cron expression or period length. These
    # can differ while two releases of a program are running, so show the one written last.
    latest = attempt if attempt and state.attempt_revision > state.record_revision else record
    next_run = record.next_run if record else None
    if attempt and (latest is attempt or (latest and latest.expression == attempt.expression)):
        next_run = attempt.period_end if current_run else attempt.retry_at
    return ScheduleStatus(
        name=name,
        expression=latest.expression if latest else None,
        zone=latest.zone if latest else None,
        last_run=last_run,
        last_success=last_success,
        running=state.is_locked,
        current_run=current_run,
        attempts=attempt.count if attempt else 0,
        next_run=next_run,
    )
