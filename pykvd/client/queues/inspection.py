"""What an operator sees of queues, without knowing whether they have priorities."""

from __future__ import annotations

import contextlib
from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from pykvd.client import errors
from pykvd.client.queues import adoption, layout, upkeep
from pykvd.client.queues.layout import NANOSECONDS, PRIORITY_BYTES
from pykvd.client.queues.queue import PAGE, Queue
from pykvd.client.services import batches, paging
from pykvd.client.services.recipe_keys import queue_place
from pykvd.client.txn import get
from pykvd.client.values import QueueCounts
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.common.etcd.queue_keys import FAILED, FOLDER

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.layout import Marker

T = TypeVar("T")

FIRST_JOBS: Final = 16
"""The first ready jobs of each priority, among which the oldest is looked for."""
PRIORITIES_MAX: Final = 100
"""The most priorities whose first jobs are looked at."""


@dataclass(frozen=True)
class Summary:
    """A queue in one line."""

    name: bytes
    counts: QueueCounts
    oldest_ready_s: float | None
    """How long the oldest ready job has been waiting; None if there is none."""
    workers: int
    foreign_key: bytes | None
    """The first key under `NAME/` that the queue leaves alone."""
    exists: bool
    """Whether the queue has any key."""


@dataclass(frozen=True)
class JobInfo:
    """A job that waits or runs."""

    key: bytes
    name: bytes | None
    attempts: int
    """The attempts that are used up, without one that is running."""
    value: bytes


@dataclass(frozen=True)
class WorkerInfo:
    """A call of `work`, or the block of a `claim`."""

    id: str
    host: str
    pid: int
    slots: int
    jobs: list[JobInfo]


@dataclass(frozen=True)
class Details:
    """A queue with its workers, and its first waiting jobs."""

    summary: Summary
    workers: list[WorkerInfo]
    waiting: list[JobInfo]


class _State(NamedTuple):
    """A queue at one revision."""

    survey: upkeep.Survey
    abandoned: list[Marker]
    old: adoption.Scan
    counts: QueueCounts


def counts(queue: Queue) -> Plan[QueueCounts]:
    """The numbers of jobs in each state, at one revision."""
    return (yield from _at_one_revision(queue, lambda: _state(queue))).counts


def summarize(queue: Queue) -> Plan[Summary]:
    """A queue's counts, the age of its oldest ready job, and the number of its workers."""

    def read() -> Plan[Summary]:
        return (yield from _summary(queue, (yield from _state(queue))))

    return _at_one_revision(queue, read)


def describe(queue: Queue, limit: int = 10) -> Plan[Details]:
    """A queue's summary, its workers with their jobs, and the first `limit` waiting jobs."""

    def read() -> Plan[Details]:
        state = yield from _state(queue)
        summary = yield from _summary(queue, state)
        workers = yield from _workers(queue, state.survey)
        return Details(summary, workers, (yield from _waiting(queue, state, limit)))

    return _at_one_revision(queue, read)


def list_queues(engine: Engine, prefix: bytes) -> Plan[list[Summary]]:
    """Summarize the queues whose names begin with `prefix`. This reads all other keys there."""
    names = yield from _names(engine, prefix)
    with contextlib.suppress(errors.PermissionDenied):
        names |= yield from _names(engine, FAILED + prefix)
    summaries = []
    for name in sorted(names):
        summaries.append((yield from summarize(Queue(engine, name + b"/"))))  # noqa: PERF401 - a plan
    return summaries


def _names(engine: Engine, prefix: bytes) -> Plan[set[bytes]]:
    end = prefix_end(prefix) if prefix else FROM_KEY
    read = get(prefix or FROM_KEY, end, limit=paging.FIRST_PAGE, keys_only=True)
    names = set()
    while True:
        (page,) = yield from Queue(engine, prefix).read(read)
        place = None
        for pair in page:
            place = queue_place(pair.key)
            if name := place.queue if place else adoption.queue_name(pair.key):
                names.add(name)
        if not (page.more and page.kvs):
            return names
        paging.advance_page(read.request_range, page.kvs, PAGE)
        if place:
            read.request_range.key = prefix_end(place.queue + FOLDER)
            if end != FROM_KEY and read.request_range.key >= end:
                return names


def _at_one_revision(queue: Queue, read: Callable[[], Plan[T]]) -> Plan[T]:
    """Repeat a read of several steps while compactions come between them."""
    deadline = queue.engine.deadline(None)
    while queue.engine.clock() < deadline:
        with contextlib.suppress(errors.Compacted):
            return (yield from queue.explained(read()))
    raise errors.DeadlineExceeded("compactions have interrupted the count")


def _state(queue: Queue) -> Plan[_State]:
    keys = queue.keys
    reads = (get(each, prefix=True, count_only=True) for each in (keys.failed, keys.result))
    seen = yield from upkeep.survey(queue, None, *reads)
    revision = seen.jobs.revision
    abandoned = yield from upkeep.abandoned(queue, seen, None, revision)
    claimed = seen.running.count - len(abandoned)
    delayed = seen.delayed.count
    # A job without a marker waits too, since the next idle worker makes it ready.
    marked = seen.ready.count + seen.due.count + len(abandoned)
    waiting = max(marked, seen.jobs.count - claimed - delayed)
    new = waiting, claimed, delayed, seen.others[0].count
    old = yield from adoption.scan(queue, revision)
    both = zip(new, (yield from adoption.counts(queue, old, revision)), strict=True)
    return _State(seen, abandoned, old, QueueCounts(*map(sum, both)))


def _summary(queue: Queue, state: _State) -> Plan[Summary]:
    seen = state.survey
    keys = queue.keys
    times = [layout.time_in(each.key[len(keys.due) :]) for each in seen.due.kvs[:1]]
    markers = state.abandoned + (yield from _first_of_each_priority(queue, seen.jobs.revision))
    times += [each.record.since or layout.time_in(each.job_id[PRIORITY_BYTES:]) for each in markers]
    times += [
        adoption.time_of(queue, pair.key) for pair, was in state.old.items if was == "waiting"
    ]
    oldest = min(filter(None, times), default=None)
    return Summary(
        # `Queue` takes one slash off a name, so one that ends with a slash needs another.
        name=queue.name + b"/" if queue.name.endswith(b"/") else queue.name,
        counts=state.counts,
        oldest_ready_s=None if oldest is None else max(seen.now - oldest, 0) / NANOSECONDS,
        workers=sum(1 for each in seen.workers if each.lease),
        foreign_key=state.old.foreign_key,
        exists=any(state.counts) or bool(seen.workers or seen.others[1].count),
    )


def _first_of_each_priority(queue: Queue, revision: int) -> Plan[list[Marker]]:
    keys = queue.keys
    read = get(keys.ready, prefix=True, limit=FIRST_JOBS, revision=revision)
    markers: list[Marker] = []
    for _ in range(PRIORITIES_MAX):
        (page,) = yield from queue.read(read)
        markers += map(keys.marker, page)
        if not (page.more and page.kvs):
            break
        read.request_range.key = prefix_end(page[-1].key[: len(keys.ready) + PRIORITY_BYTES])
    return markers


def _workers(queue: Queue, seen: upkeep.Survey) -> Plan[list[WorkerInfo]]:
    keys = queue.keys
    revision = seen.jobs.revision
    markers = defaultdict(list)
    for pair in (yield from queue.scan(keys.run, revision)):
        markers[keys.worker_of(pair.key)].append(keys.marker(pair))
    workers = []
    for pair in seen.workers:
        if pair.lease:
            fields = layout.decode_fields(pair.value)
            worker = WorkerInfo(
                id=pair.key[len(keys.worker) :].decode(errors="replace"),
                host=layout.text_in(fields, "host") or "",
                pid=layout.number_in(fields, "pid"),
                slots=layout.number_in(fields, "slots"),
                jobs=(yield from _jobs(queue, markers[pair.key], revision)),
            )
            workers.append(worker)
    return workers


def _waiting(queue: Queue, state: _State, limit: int) -> Plan[list[JobInfo]]:
    """The first waiting jobs: old items, and then the others in the order of their IDs."""
    keys = queue.keys
    revision = state.survey.jobs.revision
    old_keys = [pair.key for pair, was in state.old.items if was == "waiting"][:limit]
    items = yield from batches.read(queue.engine, old_keys, revision, None)
    jobs = [JobInfo(each.key, None, 0, each.value) for each in items if each]
    if left := limit - len(jobs):
        (ready,) = yield from queue.read(
            get(keys.ready, prefix=True, limit=left, revision=revision)
        )
        markers = [*map(keys.marker, [*ready, *state.survey.due]), *state.abandoned]
        jobs += yield from _jobs(
            queue, sorted(markers, key=lambda each: each.job_id)[:left], revision
        )
    return jobs


def _jobs(queue: Queue, markers: list[Marker], revision: int) -> Plan[list[JobInfo]]:
    wanted = [queue.keys.job + each.job_id for each in markers]
    found = yield from batches.read(queue.engine, wanted, revision, None)
    return [
        JobInfo(queue.key_of(marker), marker.record.name, marker.record.attempts, job.value)
        for marker, job in zip(markers, found, strict=True)
        if job
    ]
