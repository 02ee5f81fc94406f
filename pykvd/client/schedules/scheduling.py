"""Decides when a call of `schedule` runs its function, and stores the outcome.

A *period* lasts from one scheduled time to the next, and a *run* is one call of the function. The
processes share two keys (see `records`): the *record* has the last successful run and the
*expression* (cron or period length), and the *attempt* describes a run that has not succeeded yet.

For a run, a process takes the schedule's lock, stores the attempt, and calls the function. A
success updates the record and deletes the attempt; a failure adds its error and a retry delay to
the attempt. A period is due only if it is later than that of the last successful run, so even a
wrong clock cannot repeat a period that has succeeded.

A call of `schedule` whose cron expression differs from the stored one skips the period in which the
call began, and waits for the expression's next time. Calls that were already running are not
affected, so deploying a new expression does not cancel a run that is due under the old one.
"""

from __future__ import annotations

import os
import socket
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.locks.mutex import Mutex
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import commit_spare
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.schedules.pace import Pace
from pykvd.client.schedules.periods import EPOCH
from pykvd.client.schedules.records import Attempt, Keys, Record, Run, encoded
from pykvd.client.services.error_texts import error_text
from pykvd.client.txn import Draft, delete, mod_revision, put
from pykvd.common import clocks

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.recipes.session import Session
    from pykvd.client.schedules.periods import Periods
    from pykvd.client.schedules.records import State
    from pykvd.client.txn import Condition

TTL: Final = 20
"""The TTL of the lock's lease: seconds after a process dies until another can repeat its run."""
STANDBY_POLL: Final = 1.0
"""Seconds between two checks whether another process is still running the function."""
IDLE_POLL: Final = 60.0
"""The most seconds of sleep before the time and the schedule's keys are read again.

Someone may set this host's clock or change those keys during the sleep.
"""
FIRST_PAUSE: Final = 10.0
"""Seconds before the first retry of a failed run; capped at a tenth of the period's length."""
SKEW: Final = timedelta(minutes=1)
"""A stored period that starts more than this far in the future blocks runs, and is logged."""


def _now() -> datetime:
    return EPOCH + timedelta(microseconds=clocks.time_ns() // 1000)


class Schedule(Generic[L]):
    """One call of `schedule`; `begin` and `end` surround each call of its function."""

    def __init__(
        self,
        name: arguments.Data,
        periods: Periods,
        attempts: int | None,
        session: Session[L],
        stop: Signal | None,
        *,
        store_messages: bool = False,
    ) -> None:
        self._store_messages = arguments.flag("store_messages", store_messages)
        self._keys = Keys(name)
        self._what = f"the schedule {quoted(self._keys.name)}"
        self._periods = periods
        self._limit = None if attempts is None else arguments.integer("attempts", attempts, 1)
        self._session = session
        self._engine = session.engine
        self.pace = Pace(self._engine, self._what, stop)
        self._lock = Mutex(self._keys.lock, session)
        #: The start and the end of the period in which this call began.
        self._first, self._first_end = periods.around(_now())
        self._has_started = False
        self._passes_first = False
        """Whether to skip the period that starts at `_first`, as with a new cron expression."""
        self._succeeded: datetime | None = None
        """With one attempt: the last period seen to have succeeded, which a restore may forget."""
        self._reported_loss: Run | None = None
        """The latest run logged as having ended without storing an outcome; it is logged once."""
        self._attempt: Attempt
        """The attempt that this process is running; valid from `begin` until `end`."""
        self._began = 0.0

    @property
    def acquired(self) -> bool:
        """Whether this process has the schedule's lock."""
        return self._lock.acquired

    def abandon(self) -> Plan[None]:
        """Release the schedule's lock, if this process has it, without storing a run's outcome."""
        return self._lock.abandon()

    def held(self) -> Condition:
        """A comparison for a Txn, true only while the present run still has the schedule's lock."""
        return self._lock.held()

    # Before a run

    def begin(self) -> Plan[datetime | None]:
        """If a run is due, take the schedule's lock, store the attempt, return the period's start.

        Returns None if this process is not to call the function now, usually after a sleep. The
        caller then calls `begin` again.
        """
        try:
            attempt = yield from self.pace.unless_stopped(self._win_attempt())
        except errors.EtcdError as error:
            yield from self.abandon()
            yield from self.pace.outlast(error)
            return None
        # Check `stop` only before storing the attempt: once stored, it counts against the period's
        # limit of `attempts`, so the function must be called.
        if attempt and self.pace.goes_on() and (yield from self._store_attempt(attempt)):
            self._attempt = replace(attempt, run=replace(attempt.run, started=self._local(_now())))
            self._began = self._engine.clock()
            return attempt.run.period.astimezone(self._periods.tz)
        yield from self.abandon()
        return None

    def _win_attempt(self) -> Plan[Attempt | None]:
        state = yield from self._keys.read(self._engine)
        if not self._has_started:
            state = yield from self._start(state)
        now = _now()
        if (due := self._next_run(state, now)) > now:
            self.pace.succeeded()
            self._report_obstacles(state, now)
            yield from self.pace.sleep(min((due - now).total_seconds(), IDLE_POLL))
            return None
        self._lock = Mutex(self._keys.lock, self._session.another())
        if state.is_locked or not (yield from self._lock.acquire(None, blocking=False)):
            end = self._periods.around(now)[1]
            yield from self.pace.sleep(min((end - now).total_seconds(), STANDBY_POLL))
            return None
        state = yield from self._keys.read(self._engine)  # another process may just have had a run
        now = _now()
        return self._new_attempt(state.attempt, now) if self._next_run(state, now) <= now else None

    def _start(self, state: State) -> Plan[State]:
        """Store this call's expression in the record if it differs; log when the next run is."""
        is_new = False
        while record := self._with_expression(state):
            is_new = self._is_new(state.record)
            unchanged = mod_revision(self._keys.record) == state.record_revision
            draft = Draft().when(unchanged).then(put(self._keys.record, encoded(record)))
            is_stored = yield from commit_spare(self._engine, draft, None)
            state = replace(state, record=record)
            if is_stored:
                break
            state = yield from self._keys.read(self._engine)
        self._passes_first = self._is_passed(state.record)
        self._has_started = True
        now = _now()
        next_run = self._shown(max(self._next_run(state, now), now))
        if is_new and self._periods.is_cron:
            text = "%s has a new expression, so its past time %s is not run; its next run is at %s"
            jobs_logger().warning(text, self._what, self._shown(self._first), next_run)
        else:
            jobs_logger().info("the next run of %s is at %s", self._what, next_run)
        return state

    def _is_new(self, record: Record | None) -> bool:
        """Whether the record is missing, or has another expression than this call.

        A record written by 0.15.0 has no expression, and counts as having this call's.
        """
        ours = self._periods.expression, self._periods.zone
        return record is None or (record.expression, record.zone) not in {ours, (None, None)}

    def _is_passed(self, record: Record | None) -> bool:
        """Whether this is a cron schedule, and the record has `_first` as succeeded or skipped.

        `_first` is the start of the period in which this call of `schedule` began.
        """
        return self._periods.is_cron and record is not None and record.period >= self._first

    def _with_expression(self, state: State) -> Record | None:
        """Return the record updated with this call's expression; None if no write is needed."""
        record = state.record
        is_new = self._is_new(record)
        if is_new and self._periods.is_cron and not self._is_passed(record):
            record = self._raised(record, self._first)
        if record is None or (record.expression and not is_new):
            return None
        is_due = not (self._is_passed(record) or _has_run(record, self._first))
        return self._labelled(record, self._first if is_due else self._first_end)

    def _next_run(self, state: State, now: datetime) -> datetime:
        """Return when this process may next call the function; a time up to `now` means at once."""
        period, end = self._periods.around(now)
        if self._limit == 1 and _has_run(state.record, period):
            self._succeeded = period
        is_passed = period == self._succeeded or (self._passes_first and period <= self._first)
        if is_passed or _has_run(state.record, period) or self._key_of_future(state, now):
            return end
        attempt = state.attempt
        if attempt is None or attempt.run.period < period:
            return period
        # Skip this period if its attempts are used up. Also skip it if the stored attempt is for a
        # later period: its process has another expression, or a clock that is ahead.
        if attempt.run.period > period or self._is_last(attempt.count):
            return end
        return min(attempt.retry_at, end)

    def _is_last(self, count: int) -> bool:
        return self._limit is not None and count >= self._limit

    def _key_of_future(self, state: State, now: datetime) -> tuple[bytes, datetime] | None:
        """Return the record's or attempt's key and period, if that is over `SKEW` after `now`."""
        if state.record and state.record.period - now > SKEW:
            return self._keys.record, state.record.period
        if state.attempt and state.attempt.run.period - now > SKEW:
            return self._keys.attempt, state.attempt.run.period
        return None

    def _report_obstacles(self, state: State, now: datetime) -> None:
        """Log two causes of a missing run that would otherwise go unnoticed.

        One is a stored period far ahead of this host's clock. The other is a period's last allowed
        attempt that ended without storing an outcome, as when its process died.
        """
        if found := self._key_of_future(state, now):
            jobs_logger().error(
                "%s is blocked: %s has the period %s, and the time here is %s. Unless this clock "
                "is behind, set the clock of the host that the key names, and delete the key",
                self._what,
                quoted(prefix_of(self._engine) + found[0]),
                self._shown(found[1]),
                self._shown(now),
            )
        attempt = state.attempt
        if attempt and self._is_last(attempt.count) and not (state.is_locked or attempt.run.error):
            if attempt.run != self._reported_loss:
                text = "the last attempt of %s for %s has not reported its end, and is not repeated"
                jobs_logger().error(text, self._what, self._shown(attempt.run.period))
            self._reported_loss = attempt.run

    def _new_attempt(self, last: Attempt | None, now: datetime) -> Attempt:
        period, end = self._periods.around(now)
        same_period = last if last and last.run.period == period else None
        count = same_period.count + 1 if same_period else 1
        return Attempt(
            run=Run(self._local(period), socket.gethostname(), os.getpid(), self._local(now)),
            count=count,
            pause=same_period.pause if same_period else 0.0,
            retry_at=self._local(end if self._is_last(count) else period),
            period_end=self._local(end),
            previous=last.failed_run if last else None,
            expression=self._periods.expression,
            zone=self._periods.zone,
        )

    # After a run

    def end(self, failure: BaseException | None) -> Plan[None]:
        """Store the run's outcome and release the schedule's lock.

        `failure` is what the function has raised, if anything. If that is no `Exception`, as with
        Ctrl-C or a task's cancellation, no outcome is stored.
        """
        run = replace(self._attempt.run, seconds=round(self._engine.clock() - self._began, 3))
        if failure is None:
            if not (yield from self._through_outages(lambda: self._record_success(run))):
                text = (
                    "the run of %s for %s is not recorded: it lost its lock, or the store is down"
                )
                jobs_logger().warning(text, self._what, self._shown(run.period))
        elif isinstance(failure, Exception):
            yield from self._record_failure(run, failure)
        yield from self.abandon()

    def _record_success(self, run: Run) -> Plan[bool]:
        """Store a successful run; return False if the run has lost its lock."""
        keys = self._keys
        tried_revision = None
        # Retry if the record has changed: a `schedule` call that starts meanwhile writes it without
        # holding the lock.
        while (state := (yield from keys.read(self._engine))).record_revision != tried_revision:
            tried_revision = state.record_revision
            record = replace(self._raised(state.record, run.period), run=run)
            value = encoded(self._labelled(record, self._attempt.period_end))
            draft = Draft().when(self.held(), mod_revision(keys.record) == tried_revision)
            draft.then(put(keys.record, value), delete(keys.attempt))
            if (yield from commit_spare(self._engine, draft, None)):
                return True
        return False

    def _record_failure(self, run: Run, failure: Exception) -> Plan[None]:
        attempt = self._attempt
        length = (attempt.period_end - run.period).total_seconds()
        pause = 2 * attempt.pause or min(FIRST_PAUSE, length / 10)
        retry_at = min(max(attempt.retry_at, _now() + timedelta(seconds=pause)), attempt.period_end)
        is_repeated = retry_at < attempt.period_end
        jobs_logger().warning(
            "attempt %d of %s for %s has failed; %s at %s",
            attempt.count,
            self._what,
            self._shown(run.period),
            "the next is" if is_repeated else "it was the last, and the next period begins",
            self._shown(retry_at),
            exc_info=failure,
        )
        run = replace(run, error=error_text(failure, store_messages=self._store_messages))
        failed = replace(attempt, run=run, pause=pause, retry_at=self._local(retry_at))
        yield from self._store_attempt(replace(failed, previous=None))

    # Writing

    def _store_attempt(self, attempt: Attempt) -> Plan[bool]:
        def store() -> Plan[bool]:
            draft = Draft().when(self.held()).then(put(self._keys.attempt, encoded(attempt)))
            return bool((yield from commit_spare(self._engine, draft, None)))

        return self._through_outages(store)

    def _through_outages(self, write: Callable[[], Plan[bool]]) -> Plan[bool]:
        """Repeat a write until the store responds, and return the write's result.

        Once the event `stop` is set, the next failure ends the retries, and the result is False.
        """
        while True:
            try:
                is_written = yield from write()
            except errors.EtcdError as error:
                is_last_try = not self.pace.goes_on()
                yield from self.pace.outlast(error)
                if is_last_try:
                    return False
            else:
                self.pace.succeeded()
                return is_written

    def _raised(self, record: Record | None, period: datetime) -> Record:
        """Return the record advanced to `period`; unchanged if its own period is later."""
        if record and record.period > period:
            return record
        run = record.run if record else None
        period = period.astimezone(UTC)
        return Record(period, socket.gethostname(), os.getpid(), run, None, None, None)

    def _labelled(self, record: Record, next_run: datetime) -> Record:
        """Return a copy of the record with this call's expression and time zone, and `next_run`."""
        periods = self._periods
        next_run = self._local(next_run)
        return replace(record, expression=periods.expression, zone=periods.zone, next_run=next_run)

    def _local(self, moment: datetime) -> datetime:
        """Return a moment in the schedule's time zone, but with a fixed UTC offset as its tzinfo.

        Python compares two times of one ZoneInfo by the wall clock, which repeats an hour a year.
        """
        return datetime.fromisoformat(moment.astimezone(self._periods.tz).isoformat())

    def _shown(self, moment: datetime) -> str:
        return self._local(moment).isoformat(timespec="seconds")


def _has_run(record: Record | None, period: datetime) -> bool:
    return record is not None and record.run is not None and record.run.period >= period
