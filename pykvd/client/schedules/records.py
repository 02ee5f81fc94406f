"""The keys in which the processes of a schedule share what has run.

| key | value |
| --- | --- |
| `<name>/last-run` | a `Record` |
| `<name>/last-attempt` | an `Attempt`, from the start of a run until a run succeeds |
| `<name>/lock/...` | the lock that a run holds |

Both values are JSON objects with `"format": 1` and the fields of their class; times are ISO 8601.

A *period* lasts from one scheduled time to the next, and is named by its start. A *run* is one call
of the schedule's function, and counts as an *attempt* at its period until it succeeds. The
*expression* is the schedule's cron expression or period length.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeVar

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.recipes.waiting import commit, pair_of
from pykvd.client.services.recipe_keys import ATTEMPT, RECORD
from pykvd.client.txn import Draft, get

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue

T = TypeVar("T")

FORMAT: Final = 1
READS: Final = 3
"""The number of operations that `Keys.reads` returns."""
NO_REPORT: Final = "the run has not reported its end: it was interrupted, or lost its lock"


@dataclass(frozen=True)
class Run:
    """One call of a schedule's function."""

    period: datetime
    """The start of the period for which the function was called."""
    host: str
    pid: int
    started: datetime | None = None
    """When the function was called; None in a record written by pykvd 0.15.0."""
    seconds: float | None = None
    """How long the function took; None if its process has stored no duration, as after a crash."""
    error: str | None = None


@dataclass(frozen=True)
class Record:
    """The value of the key `last-run`. pykvd 0.15.0 writes only `period`, `host` and `pid`."""

    period: datetime
    """The latest period that has had a successful run, or was skipped. It never decreases.

    When a process starts with a new or changed cron expression, it skips the period that is under
    way, so that the function first runs at the expression's next scheduled time.
    """
    host: str
    """The host of the process that set `period`; `pid` is its process ID."""
    pid: int
    run: Run | None
    """The last successful run."""
    expression: str | None
    zone: str | None
    next_run: datetime | None


@dataclass(frozen=True)
class Attempt:
    """The latest attempt at a period that has had no successful run."""

    run: Run
    count: int
    """How many runs all processes have begun for this period, including this one."""
    pause: float
    """The latest delay before a retry in this period, in seconds; 0 until an attempt has raised."""
    retry_at: datetime
    """The earliest time of a further attempt; `period_end` if there will be none."""
    period_end: datetime
    previous: Run | None
    """The failed run before this attempt, which may belong to an earlier period."""
    expression: str
    zone: str

    @property
    def failed_run(self) -> Run:
        """The attempt's run as a failure; if it has stored no error, it gets `NO_REPORT` as one."""
        return self.run if self.run.error else replace(self.run, error=NO_REPORT)


@dataclass(frozen=True)
class State:
    """The keys of a schedule as of one revision."""

    record: Record | None
    record_revision: int
    attempt: Attempt | None
    attempt_revision: int
    is_locked: bool

    @property
    def exists(self) -> bool:
        """Whether the schedule has a stored record or attempt, or its lock is held."""
        return bool(self.record or self.attempt or self.is_locked)


class Keys:
    """The keys of the schedule with this name."""

    def __init__(self, name: arguments.Data) -> None:
        self.name = arguments.key("name", name).removesuffix(b"/")
        self.record = self.name + RECORD
        self.attempt = self.name + ATTEMPT
        self.lock = self.name + b"/lock"

    def read(self, engine: Engine) -> Plan[State]:
        """Read the keys; raises NameConflict for a value that no schedule has written."""
        done = yield from commit(engine, Draft().then(*self.reads()))
        return self.state_of(done.responses)

    def reads(self) -> list[Operation]:
        """Return the Txn operations that read the keys; `state_of` decodes their responses."""
        return [get(self.record), get(self.attempt), get(self.lock + b"/", prefix=True, limit=1)]

    def state_of(self, responses: Sequence[object]) -> State:
        """Decode the responses to `reads`; raises NameConflict as `read` does."""
        record_pair, attempt_pair, holder = map(pair_of, responses)
        record = self._decoded(record_pair, _record)
        attempt = self._decoded(attempt_pair, _attempt)
        # Ignore an attempt whose period has since had a successful run: pykvd 0.15.0 does not
        # delete `last-attempt` after a success.
        if attempt and record and record.run and record.run.period >= attempt.run.period:
            attempt = None
        return State(
            record,
            record_pair.mod_revision if record_pair else 0,
            attempt,
            attempt_pair.mod_revision if attempt_pair else 0,
            # A lock key without a lease, as `pykvctl import` can write, never expires. Count the
            # lock as free, or the schedule would wait for ever. This is safe: a run must still
            # acquire the lock, which checks whether that key's holder is alive (`locks.line`).
            is_locked=bool(holder and holder.lease),
        )

    def _decoded(self, pair: KeyValue | None, parse: Callable[[dict[str, Any]], T]) -> T | None:
        if pair is None:
            return None
        try:
            fields = json.loads(pair.value)
            if fields["format"] == FORMAT:
                return parse(fields)
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            pass
        raise errors.NameConflict(
            f"the schedule {quoted(self.name)} cannot read {quoted(pair.key)}: another program or "
            "a later release has written it; delete the key, or choose another name"
        )


def encoded(value: Record | Attempt) -> str:
    """Return the JSON that is stored for a record or an attempt."""
    return json.dumps({"format": FORMAT, **asdict(value)}, default=datetime.isoformat)


def _record(fields: dict[str, Any]) -> Record:
    period = _time(fields["period"])
    host = str(fields.get("host", ""))
    pid = int(fields.get("pid", 0))
    if "expression" not in fields:
        return Record(period, host, pid, Run(period, host, pid), None, None, None)
    run = _optional(_run, fields["run"])
    next_run = _time(fields["next_run"])
    return Record(period, host, pid, run, str(fields["expression"]), str(fields["zone"]), next_run)


def _attempt(fields: dict[str, Any]) -> Attempt:
    return Attempt(
        run=_run(fields["run"]),
        count=int(fields["count"]),
        pause=float(fields["pause"]),
        retry_at=_time(fields["retry_at"]),
        period_end=_time(fields["period_end"]),
        previous=_optional(_run, fields["previous"]),
        expression=str(fields["expression"]),
        zone=str(fields["zone"]),
    )


def _run(fields: dict[str, Any]) -> Run:
    return Run(
        period=_time(fields["period"]),
        host=str(fields["host"]),
        pid=int(fields["pid"]),
        started=_optional(_time, fields["started"]),
        seconds=_optional(float, fields["seconds"]),
        error=_optional(str, fields["error"]),
    )


def _optional(parse: Callable[[Any], T], value: object) -> T | None:
    return None if value is None else parse(value)


def _time(text: str) -> datetime:
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        raise ValueError("a time needs an offset")
    return moment
