"""Leaves the markers of deleted jobs out of a queue's counts, without reading the backlog.

If a user deletes a job's key directly, its marker stays until a worker comes to it. Ready markers
need not be found, because all jobs that are neither running nor delayed count as waiting.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from pykvd.client.queues import layout
from pykvd.client.services import batches
from pykvd.client.txn import get

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.layout import Marker
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.upkeep import Survey

SHORT: Final = 100
"""A range with at most this many delayed jobs is read; a longer one is halved."""
_DIGITS: Final = 34


def leave_out(queue: Queue, seen: Survey, running: list[Marker]) -> Plan[Survey]:
    """Return a survey whose running and delayed jobs all exist; raises Compacted.

    `running` has all markers under `run/`.
    """
    revision = seen.jobs.revision
    gone = yield from without_jobs(queue, running, revision)
    delayed: list[bytes] = []
    if seen.delayed.count and seen.markers - len(gone) > seen.jobs.count:
        ids = [each.job_id for each in running if each not in gone]
        delayed = yield from _delayed(queue, seen, ids, 0, 10 ** (_DIGITS + 5) - 1)
    return seen._replace(
        running=replace(seen.running, count=seen.running.count - len(gone)),
        delayed=replace(seen.delayed, count=max(seen.delayed.count - len(delayed), 0)),
        deleted=frozenset([*delayed, *(each.key for each in gone)]),
    )


def without_jobs(queue: Queue, markers: list[Marker], revision: int) -> Plan[set[Marker]]:
    """Return those of the markers whose jobs do not exist at a revision."""
    wanted = [queue.keys.job + each.job_id for each in markers]
    found = yield from batches.read(queue.engine, wanted, revision, None, keys_only=True)
    return {marker for marker, job in zip(markers, found, strict=True) if not job}


def _delayed(
    queue: Queue, seen: Survey, running: list[bytes], first: int, end: int
) -> Plan[list[bytes]]:
    """Find the markers of deleted jobs that are not due yet, among the IDs from `first` to `end`.

    Servers count a range without reading it, so this follows the halves in which the jobs are fewer
    than their markers. A delayed job is counted by its key under `delay/`, which is ordered by ID.
    """
    keys = queue.keys
    revision = seen.jobs.revision
    low = _id(first)
    high = _id(end)
    delays, ready, jobs = yield from queue.read(
        get(keys.delay + low, keys.delay + high, limit=1, revision=revision),
        get(keys.ready + low, keys.ready + high, count_only=True, revision=revision),
        get(keys.job + low, keys.job + high, count_only=True, revision=revision),
    )
    running = [each for each in running if low <= each < high]
    if not delays or delays.count + ready.count + len(running) <= jobs.count:
        return []
    if delays.count > SHORT and end - first > 1:
        reading = get(
            keys.delay + low, keys.delay + high, descending=True, limit=1, revision=revision
        )
        (last,) = yield from queue.read(reading)
        first = _number(delays[0].key[len(keys.delay) :]) or first
        end = (
            _number(last[0].key[len(keys.delay) :]) + 1
            if layout.id_in(last[0].key, keys.delay)
            else end
        )
        middle = (first + end) // 2
        lower = yield from _delayed(queue, seen, running, first, middle)
        return lower + (yield from _delayed(queue, seen, running, middle, end))
    (delays,) = yield from queue.read(get(keys.delay + low, keys.delay + high, revision=revision))
    ids = [each.key[len(keys.delay) :] for each in delays]
    times = [layout.time_in(each.value) for each in delays]
    markers = [
        layout.Marker(keys.due_at(time, job_id), job_id, 0, layout.NEW)
        for job_id, time in zip(ids, times, strict=True)
        if time > seen.now
    ]
    gone = [each.key for each in (yield from without_jobs(queue, markers, revision))]
    found = yield from batches.read(queue.engine, gone, revision, None, keys_only=True)
    return [each.key for each in found if each]


def _id(number: int) -> bytes:
    return b"%05d/%034d" % divmod(number, 10**_DIGITS)


def _number(job_id: bytes) -> int:
    return int(job_id.replace(b"/", b"")) if layout.id_in(job_id, b"") else 0
