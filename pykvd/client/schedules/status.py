"""Describes schedules for `pykvctl schedule` and the console, from their keys alone."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import read
from pykvd.client.schedules.records import ATTEMPT, RECORD, Keys
from pykvd.client.services.recipe_keys import queue_place
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.queue_keys import FOLDER

if TYPE_CHECKING:
    from datetime import datetime

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.schedules.records import Run, State

_PAGE: Final = 2000


@dataclass(frozen=True)
class ScheduleStatus:
    """What a schedule has done and will do. pykvd 0.15.0 stores no expression, zone or next run."""

    name: bytes
    expression: str | None = None
    """The five fields of a cron expression, or a length as in `every 1h`."""
    zone: str | None = None
    last_run: Run | None = None
    """The latest run that has ended, with or without an error."""
    last_success: Run | None = None
    running: bool = False
    current_run: Run | None = None
    """The run that is under way, if its process has described it."""
    attempts: int = 0
    """The attempts at the latest period, while none of them has succeeded."""
    next_run: datetime | None = None
    """The next period or attempt; a time in the past means that no process has taken it up."""


def schedule_status(engine: Engine, name: Data) -> Plan[ScheduleStatus | None]:
    """Describe one schedule; None if it has no keys. Raises NameConflict for foreign values."""
    keys = Keys(name)
    state = yield from keys.read(engine)
    if state.record or state.attempt or state.is_locked:
        return _described(keys.name, state)
    return None


def list_schedules(engine: Engine, prefix: Data = b"") -> Plan[list[ScheduleStatus]]:
    """Describe the schedules below `prefix`, by name. Reads the names of all keys below it."""
    found = []
    for name in (yield from _names(engine, prefix)):
        with suppress(errors.NameConflict):  # another program's key has the same ending
            if status := (yield from schedule_status(engine, name)):
                found.append(status)
    return sorted(found, key=lambda status: status.name)


def _names(engine: Engine, prefix: Data) -> Plan[set[bytes]]:
    """Return the possible names, each with a slash, because `Keys` removes one from the end."""
    request = range_request(prefix, prefix=True, keys_only=True, limit=_PAGE)
    names = set[bytes]()
    while True:
        page = yield from read(engine, request)
        ours = (each.key for each in page if each.key.endswith((RECORD, ATTEMPT)))
        names.update(key[: key.rindex(b"/") + 1] for key in ours)
        if not (page.more and page.kvs):
            return names
        last = page.kvs[-1].key
        # Skip the rest of a queue's keys, which may be millions.
        place = queue_place(last)
        request.key = prefix_end(place.queue + FOLDER) if place else last + b"\0"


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
    # Two releases of a program may have different expressions, so show the one written last.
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
