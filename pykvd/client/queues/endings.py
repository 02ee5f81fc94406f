"""Stores the *ending* of an attempt: the job succeeds, waits again, or becomes a dead letter.

A job's *marker* is the key that holds its state, and the marker's value is a *record* with the
job's attempts and name (see `layout`). An ending applies only if the marker is unchanged since the
worker took the job.

A producer may give a job a name. A later `put` with that name replaces the job's payload and
rewrites the key `name/NAME`; the job is then *put again*. So an ending also compares that key: if
it is newer than the marker, the job was put again while it ran, and must run once more.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.queues import dead_letters, layout, removal
from pykvd.client.queues.layout import Marker, Record
from pykvd.client.queues.queue import Queue, delay_seconds
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.txn import Draft, delete, get, mod_revision, put, version

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Condition, Operation
    from pykvd.common.clocks import Duration

    RetryDelay = Duration | Callable[[int], Duration]


class Success(NamedTuple):
    """The job is deleted; with a `ttl`, the handler's encoded `result` is kept for that long."""

    marker: Marker
    result: bytes = b""
    ttl: int = 0


class Requeue(NamedTuple):
    """The job waits again with this `record`, after `delay` seconds."""

    marker: Marker
    record: Record
    delay: float = 0


class Failure(NamedTuple):
    """The job becomes a dead letter."""

    marker: Marker
    report: dead_letters.Report


Ending = Success | Requeue | Failure
POSTPONEMENT: Final = 60
"""Seconds for which a failed job is delayed if the store has no room for its dead letter."""


def given_back(marker: Marker, delay: float = 0) -> Requeue:
    """Return the ending that makes a job wait again without counting an attempt."""
    return Requeue(marker, marker.record, delay)


class RetryPolicy:
    """Decides whether and when a failed job is retried.

    The constructor raises TypeError or ValueError for a bad argument.
    """

    def __init__(self, attempts: int | None, retry_delay: RetryDelay) -> None:
        self.attempts = 0 if attempts is None else arguments.integer("attempts", attempts, 1)
        """The limit of attempts; 0 for none."""
        if inspect.iscoroutinefunction(retry_delay):
            raise TypeError("retry_delay: expected a plain function")
        self._delay = (
            retry_delay if callable(retry_delay) else delay_seconds("retry_delay", retry_delay)
        )
        self.has_delay = bool(self._delay)

    def attempt_of(self, record: Record) -> int:
        """The number of the attempt that a job with this record is about to start, from 1."""
        return record.attempts + 1 + (0 if self.attempts else record.unlimited)

    def is_used_up(self, attempts: int) -> bool:
        """Whether a job may not run again after so many attempts."""
        return 0 < self.attempts <= attempts

    def spread(self, record: Record) -> float:
        """Return the upper bound of the random delay for a job whose worker has died.

        If that worker had several jobs, one of them may have crashed its process. Random delays
        make it unlikely that the others run beside that job again, and lose another attempt. The
        bound is the job's normal retry delay.
        """
        try:
            return self._delay_after(record)
        except Exception:  # noqa: BLE001 - `after` returns such errors when an attempt fails
            return 0

    def _delay_after(self, record: Record) -> float:
        """The delay if the present attempt fails. Raises what a `retry_delay` function raises."""
        if self.is_used_up(record.attempts + 1):
            return 0
        if callable(self._delay):
            return delay_seconds("retry_delay", self._delay(self.attempt_of(record)))
        return self._delay

    def after(
        self, marker: Marker, failure: BaseException | None, *, reports: bool
    ) -> tuple[Ending, Exception | None]:
        """Return a failed attempt's ending, and any exception of the `retry_delay` function.

        If the job becomes a dead letter, the text and traceback of `failure` are stored in it only
        if `reports` is set or `failure` is a GiveUp.
        """
        record = marker.record
        gives_up = isinstance(failure, errors.GiveUp)
        if gives_up or self.is_used_up(record.attempts + 1):
            report = dead_letters.report_of(failure if reports or gives_up else None)
            return Failure(marker, report), None
        if self.attempts:
            counted = record._replace(attempts=record.attempts + 1)
        else:
            counted = record._replace(unlimited=record.unlimited + 1)
        try:
            if isinstance(failure, errors.Retry) and failure.after is not None:
                return Requeue(marker, counted, delay_seconds("after", failure.after)), None
            return Requeue(marker, counted, self._delay_after(record)), None
        except Exception as error:  # noqa: BLE001 - raised later, once the job is requeued
            return Requeue(marker, counted), error


def save_progress(queue: Queue, marker: Marker, is_alive: Condition, data: bytes) -> Plan[bool]:
    """Replace a running job's payload; False if the attempt has ended or the job was put again."""
    key = queue.keys.job + marker.job_id
    draft = _guarded(queue, marker).when(is_alive, version(key) > 0)
    return (yield from queue.commit(draft.then(put(key, data, ignore_lease=True)))).succeeded


def transaction(queue: Queue, ending: Success | Requeue, deadline: float | None) -> Plan[Draft]:
    """Build an ending's Txn, which fails if the marker has changed or the job was put again."""
    marker = ending.marker
    draft = _guarded(queue, marker).then(delete(marker.key))
    if isinstance(ending, Success):
        return draft.then(*removal.deletions(queue, marker), *_result(queue, ending))
    due = yield from queue.due_after(ending.delay, deadline)
    return draft.then(
        *(put(*pair) for pair in queue.keys.waiting(marker.job_id, ending.record, due))
    )


def store(
    queue: Queue, endings: Sequence[Ending], deadline: float | None = None
) -> Plan[list[bool | Exception]]:
    """Store endings; return for each whether it applied, or the error if its Txn was too large.

    Storing an ending a second time does nothing, and gives False.
    """
    simple = [each for each in endings if not isinstance(each, Failure)]
    drafts = []
    for each in simple:
        drafts.append((yield from transaction(queue, each, deadline)))  # noqa: PERF401 - a plan
    moved = iter((yield from queue.commit_moves(drafts, deadline)))
    outcomes = []
    for ending in endings:
        if isinstance(ending, Failure):
            outcome = yield from _fail(queue, ending, deadline)
        else:
            outcome = next(moved)
        if outcome is False:
            outcome = yield from _after_refusal(queue, ending, deadline)
        outcomes.append(outcome)
    return outcomes


def _guarded(queue: Queue, marker: Marker) -> Draft:
    draft = Draft().when(mod_revision(marker.key) == marker.revision)
    return draft.when(*_not_put_again(queue, marker))


def _not_put_again(queue: Queue, marker: Marker) -> list[Condition]:
    name = marker.record.name
    return [mod_revision(queue.keys.name + name) < marker.revision + 1] if name else []


def _result(queue: Queue, ending: Success) -> list[Operation]:
    key = queue.keys.result + ending.marker.job_id
    return [put(key, ending.result, ttl=ending.ttl)] if ending.ttl else []


def _fail(queue: Queue, ending: Failure, deadline: float | None) -> Plan[bool | Exception]:
    marker = ending.marker
    (job,) = yield from queue.read(get(queue.keys.job + marker.job_id), deadline=deadline)
    key = quoted(queue.key_of(marker))
    for report in (ending.report, ending.report._replace(traceback=None)):
        draft = _guarded(queue, marker).then(delete(marker.key), *removal.deletions(queue, marker))
        if job:
            letter = dead_letters.encode(report, marker.record, job[0].value)
            draft.then(put(queue.keys.failed + marker.job_id, letter))
        (outcome,) = yield from queue.commit_moves([draft], deadline)
        if isinstance(outcome, bool):
            if outcome and job:
                jobs_logger().warning("the job %s is now a dead letter", key)
            return outcome
    # The dead letter does not fit, even without its traceback. Delay the job, so that it does not
    # block the queue. The worker that takes it next tries again to store the dead letter.
    jobs_logger().warning("the dead letter of %s does not fit: %s", key, str(outcome))
    counted = marker.record._replace(attempts=marker.record.attempts + 1)
    postponing = yield from transaction(queue, Requeue(marker, counted, POSTPONEMENT), deadline)
    return (yield from queue.commit_moves([postponing], deadline))[0]


def _after_refusal(queue: Queue, ending: Ending, deadline: float | None) -> Plan[bool | Exception]:
    """Handle an ending whose Txn's conditions failed.

    Either the job was put again, and is requeued here with its attempts reset, or its marker was
    moved or deleted, so that this worker no longer has the job.
    """
    marker = ending.marker
    while name := marker.record.name:
        delay_key = queue.keys.delay + marker.job_id
        reads = get(marker.key), get(delay_key), get(queue.keys.name + name)
        running, delay, named = yield from queue.read(*reads, deadline=deadline)
        if not running or running[0].mod_revision != marker.revision:
            break
        record = Record(name=name, old_key=marker.record.old_key)
        due = layout.time_in(delay[0].value) if delay else 0
        draft = Draft().when(mod_revision(marker.key) == marker.revision)
        draft.when(mod_revision(queue.keys.name + name) == (named[0].mod_revision if named else 0))
        pairs = queue.keys.waiting(marker.job_id, record, due)
        draft.then(delete(marker.key), *(put(*pair) for pair in pairs))
        (outcome,) = yield from queue.commit_moves([draft], deadline)
        if outcome is not False:
            return outcome
    if isinstance(ending, Success):
        # This worker has lost the job, but its handler has succeeded. So that the work is not
        # repeated, delete the job in whichever state it now is, unless it was put again.
        also = Draft().when(*_not_put_again(queue, marker)).then(*_result(queue, ending))
        yield from removal.remove_finished(queue, marker, also, deadline)
    return False
