"""Stores the *ending* of an attempt: the job succeeds, waits again, or becomes a dead letter.

This table has every way in which an attempt can end. `runs` and `claim` choose the row, by how the
handler or block has ended. This module finds the column, by what has become of the job meanwhile.

| the handler                  | ending  | still held     | lost           | put again | cancelled |
| ---------------------------- | ------- | -------------- | -------------- | --------- | --------- |
| returned                     | Success | gone, a result | gone, a result | new value | name free |
| returned, after a guard      | Success | gone, a result | nothing        | new value | name free |
| returned what cannot be kept | Failure | dead letter    | dead letter    | new value | name free |
| the same, after a guard      | Failure | dead letter    | nothing        | new value | name free |
| failed, with attempts left   | Requeue | waits again    | nothing        | new value | name free |
| failed for good              | Failure | dead letter    | nothing        | new value | name free |
| raised NoSpace, or never ran | Requeue | given back     | nothing        | new value | name free |

- A *guard* is a call of `held()` or `progress`. Such a handler also returns if its write was
  refused, so its success counts only while it holds the job.
- A handler *fails* by raising, by returning `Retry` or `GiveUp`, or by passing its `job_timeout`.
  A thread may return after its timeout; that is a second ending of the same attempt.
- The job is *lost* if its marker has moved, as after the worker's lease has ended.
- The job is *put again* if the key `name/NAME` is newer than the take. The *new value* then waits,
  with its attempts reset. An ending never touches that value or its dead letter.
- A cancelled job with a name keeps its marker until the ending (see `removal`).
"""

from __future__ import annotations

from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client.core.misuse import quoted
from pykvd.client.queues import dead_letters, layout, removal
from pykvd.client.queues.layout import CANCELLED, TIMED_OUT, Marker, Record
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.txn import Draft, delete, get, mod_revision, nested, put, version

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.queue import Queue
    from pykvd.client.txn import Condition, Operation


class Success(NamedTuple):
    """The job is deleted; with a `ttl`, the handler's encoded `result` is kept for that long."""

    marker: Marker
    result: bytes = b""
    ttl: int = 0
    guard: Condition | None = None
    """The attempt's `held()`, if the success counts only while that is true."""


class Requeue(NamedTuple):
    """The job waits again with this `record`, after `delay` seconds."""

    marker: Marker
    record: Record
    delay: float = 0


class Failure(NamedTuple):
    """The job becomes a dead letter."""

    marker: Marker
    report: dead_letters.Report
    guard: Condition | None = None
    """As in `Success`, for a handler that has succeeded."""


class Stored(Enum):
    """What storing an ending has found."""

    AS_ASKED = auto()
    PUT_AGAIN = auto()
    LOST = auto()
    """The job was lost or cancelled, or this ending was stored before."""


Ending = Success | Requeue | Failure
POSTPONEMENT: Final = 60
"""Seconds for which a failed job is delayed if the store has no room for its dead letter."""
BRIEF_ERROR: Final = 200
"""The characters of an error that are kept if the whole error does not fit."""


def given_back(marker: Marker, delay: float = 0) -> Requeue:
    """Return the ending that makes a job wait again without counting an attempt."""
    return Requeue(marker, marker.record, delay)


def save_progress(queue: Queue, marker: Marker, is_alive: Condition, data: bytes) -> Plan[bool]:
    """Replace a running job's payload; False if the attempt has ended or the job was put again."""
    key = queue.keys.job + marker.job_id
    draft = _while_held(queue, marker).when(is_alive, version(key) > 0)
    return (yield from queue.commit(draft.then(put(key, data, ignore_lease=True)))).succeeded


def note_timeouts(queue: Queue, markers: list[Marker]) -> Plan[None]:
    """Record in the markers of named jobs that their handlers go on after `job_timeout`."""
    unchanged = (Draft().when(mod_revision(each.key) == each.revision) for each in markers)
    both = zip(unchanged, markers, strict=True)
    yield from queue.commit_moves([a.then(put(*b.awaiting(TIMED_OUT))) for a, b in both])


def transaction(queue: Queue, ending: Success | Requeue, deadline: float | None) -> Plan[Draft]:
    """Build an ending's Txn, which fails unless the attempt still holds the job."""
    marker = ending.marker
    keys = queue.keys
    draft = _while_held(queue, marker).then(delete(marker.key))
    if isinstance(ending, Success):
        draft.when(*_guard(ending)).then(delete(keys.job + marker.job_id), *_result(queue, ending))
        return draft.then(*removal.freeing_name(queue, marker.record.name, marker.job_id))
    due = yield from queue.due_after(ending.delay, deadline)
    draft.when(version(keys.job + marker.job_id) > 0)
    return draft.then(*(put(*pair) for pair in keys.waiting(marker.job_id, ending.record, due)))


def store(
    queue: Queue, endings: Sequence[Ending], deadline: float | None = None
) -> Plan[list[Stored | Exception]]:
    """Store endings; for one that does not fit a request or the store, return the error."""
    # Usually the attempts still hold their jobs, so try that for all in one write, without reading.
    # A write checks all its conditions first, so it takes only the last ending of each marker.
    drafts = {}
    for at, each in {x.marker.key: (at, x) for at, x in enumerate(endings)}.values():
        if not (isinstance(each, Failure) or each.marker.record.awaits):
            drafts[at] = yield from transaction(queue, each, deadline)
    moved = yield from queue.commit_moves([*drafts.values()], deadline)
    tried = dict(zip(drafts, moved, strict=True))
    outcomes: list[Stored | Exception] = []
    for at, ending in enumerate(endings):
        if isinstance(outcome := tried.get(at, False), Exception):
            outcomes.append(outcome)
        else:
            outcomes.append(
                Stored.AS_ASKED if outcome else (yield from _store(queue, ending, deadline))
            )
    return outcomes


def _while_held(queue: Queue, marker: Marker) -> Draft:
    draft = Draft().when(mod_revision(marker.key) == marker.revision)
    return draft.when(*_not_put_again(queue, marker))


def _not_put_again(queue: Queue, marker: Marker) -> list[Condition]:
    name = marker.record.name
    return [mod_revision(queue.keys.name + name) < marker.taken + 1] if name else []


def _guard(ending: Success | Failure) -> list[Condition]:
    return [] if ending.guard is None else [ending.guard]


def _result(queue: Queue, ending: Success) -> list[Operation]:
    key = queue.keys.result + ending.marker.job_id
    return [put(key, ending.result, ttl=ending.ttl)] if ending.ttl else []


def _store(queue: Queue, ending: Ending, deadline: float | None) -> Plan[Stored | Exception]:
    """Read what has become of the job, and store the ending accordingly."""
    keys = queue.keys
    ours = ending.marker
    name = ours.record.name
    reads = [get(ours.key), get(keys.job + ours.job_id), get(keys.delay + ours.job_id)]
    reads += [get(keys.name + name)] if name else []
    before = None
    while True:
        found = [
            next(iter(each), None) for each in (yield from queue.read(*reads, deadline=deadline))
        ]
        running, job, delay = found[:3]
        named = found[3] if name else None
        if found == before:  # so only the guard can have refused the last write
            return Stored.LOST
        before = found
        if not running or (marker := keys.marker(running)).taken != ours.taken:
            return (yield from _store_lost(queue, ending, deadline))
        is_cancelled = marker.record.awaits == CANCELLED
        if not job or is_cancelled or (named and named.mod_revision > marker.taken):
            stored = Stored.LOST if is_cancelled or not job else Stored.PUT_AGAIN
            due = layout.time_in(delay.value) if delay else 0
            draft = _releasing(queue, marker, due, has_job=bool(job))
            if name:
                draft.when(mod_revision(keys.name + name) == (named.mod_revision if named else 0))
            (outcome,) = yield from queue.commit_moves([draft], deadline)
        elif isinstance(ending, Failure):
            stored = Stored.AS_ASKED
            outcome = yield from _fail(queue, ending._replace(marker=marker), job.value, deadline)
        else:
            stored = Stored.AS_ASKED
            draft = yield from transaction(queue, ending._replace(marker=marker), deadline)
            (outcome,) = yield from queue.commit_moves([draft], deadline)
        if outcome is not False:
            return stored if outcome is True else outcome


def _releasing(queue: Queue, marker: Marker, due: int, *, has_job: bool) -> Draft:
    """Build the Txn that lets a name's new value wait, or frees the name if there is no job."""
    keys = queue.keys
    job_id = marker.job_id
    exists = version(keys.job + job_id)
    draft = Draft().when(mod_revision(marker.key) == marker.revision).then(delete(marker.key))
    if has_job:
        record = Record(name=marker.record.name, old_key=marker.record.old_key)
        return draft.when(exists > 0).then(*(put(*x) for x in keys.waiting(job_id, record, due)))
    freeing = Draft().when(version(keys.failed + job_id) == 0)
    freeing.then(*removal.freeing_name(queue, marker.record.name, job_id))
    return draft.when(exists == 0).then(delete(keys.delay + job_id), nested(freeing))


def _fail(
    queue: Queue, ending: Failure, payload: bytes, deadline: float | None
) -> Plan[bool | Exception]:
    """Make a held job a dead letter, which keeps the job's name."""
    marker, report, _ = ending
    job_key = queue.keys.job + marker.job_id

    def removing() -> Draft:
        draft = _while_held(queue, marker).when(version(job_key) > 0, *_guard(ending))
        return draft.then(delete(marker.key), delete(job_key))

    outcome = yield from _write_letter(queue, ending, payload, removing, deadline)
    if isinstance(outcome, bool):
        return outcome
    # Delay the job, so that it does not block the queue. The worker that takes it next finds the
    # error in its record, and so tries to store the dead letter instead of running the job.
    text = "the dead letter of %s does not fit: %s"
    jobs_logger().warning(text, quoted(queue.key_of(marker)), str(outcome))
    record = marker.record._replace(
        attempts=marker.record.attempts + 1,
        error=(report.error or "the last attempt has failed")[:BRIEF_ERROR],
        has_succeeded=report.has_succeeded,
    )
    postponing = yield from transaction(queue, Requeue(marker, record, POSTPONEMENT), deadline)
    return (yield from queue.commit_moves([postponing.when(*_guard(ending))], deadline))[0]


def _write_letter(
    queue: Queue,
    ending: Failure,
    payload: bytes,
    removing: Callable[[], Draft],
    deadline: float | None,
) -> Plan[bool | Exception]:
    """Put a dead letter in the Txn that `removing` builds, with as much of its report as fits."""
    marker, report, _ = ending
    plain = report._replace(traceback=None)
    brief = plain._replace(error=plain.error and plain.error[:BRIEF_ERROR])
    outcome: bool | Exception = False
    for each in dict.fromkeys((report, plain, brief)):
        letter = dead_letters.encode(each, marker.record, payload)
        draft = removing().then(put(queue.keys.failed + marker.job_id, letter))
        (outcome,) = yield from queue.commit_moves([draft], deadline)
        if isinstance(outcome, bool):
            break
    if outcome is True:
        jobs_logger().warning("the job %s is now a dead letter", quoted(queue.key_of(marker)))
    return outcome


def _store_lost(queue: Queue, ending: Ending, deadline: float | None) -> Plan[Stored | Exception]:
    """If a lost job's handler has succeeded, end the job in whichever state it now is."""
    if isinstance(ending, Requeue) or ending.guard is not None:
        return Stored.LOST
    if isinstance(ending, Failure) and not ending.report.has_succeeded:
        return Stored.LOST
    marker = ending.marker
    while (found := (yield from removal.find(queue, marker.job_id, deadline))).has_value_of(marker):
        if isinstance(ending, Success):
            draft = found.removal().then(*_result(queue, ending))
            (outcome,) = yield from queue.commit_moves([draft], deadline)
        else:
            payload = yield from found.payload(deadline)
            outcome = yield from _write_letter(queue, ending, payload, found.vacating, deadline)
        if outcome is not False:
            return Stored.LOST if outcome is True else outcome
    return Stored.LOST
