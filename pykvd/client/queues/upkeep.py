"""Makes jobs ready again: delayed jobs that are due, jobs of dead workers, and unmarked jobs.

A job is *unmarked* if it lacks its marker (see `layout`), as after `pykvctl import`.
A worker is *dead* once its lease has ended, which deletes its key.

A queue has no process of its own, so every client that looks for jobs reads the queue's state (a
*survey*) and does this upkeep. Each write is conditional on what the client has read, so any number
of workers may try at once. A write that a full store refuses is tried again after a later survey.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.queues import endings, layout
from pykvd.client.queues.endings import Stored
from pykvd.client.queues.layout import Record
from pykvd.client.queues.queue import MOVES_AT_ONCE
from pykvd.client.txn import Draft, delete, get, lease_of, mod_revision, put, version
from pykvd.common import platforms
from pykvd.common.etcd.keyrange import prefix_end

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.layout import Marker
    from pykvd.client.queues.queue import Queue
    from pykvd.client.txn import Operation
    from pykvd.client.values import RangeResult

DUE_AT_ONCE: Final = 4 * MOVES_AT_ONCE


class Survey(NamedTuple):
    """A queue's state at one revision; long ranges have only their count, or their first keys."""

    now: int
    """The server's Unix time in nanoseconds, just before the read; with etcd, this host's."""
    began: float
    """The client's monotonic clock at the moment `now`."""
    jobs: RangeResult
    ready: RangeResult
    due: RangeResult
    """The delayed jobs whose time has come."""
    delayed: RangeResult
    """The delayed jobs that are not due yet: their count, and the key of the earliest."""
    running: RangeResult
    workers: RangeResult
    others: list[RangeResult]
    """The results of the extra reads that were passed to `outline` as `others`."""
    deleted: frozenset[bytes] = frozenset()
    """The markers that `deleted_jobs` has left out, because their jobs' keys were deleted."""

    @property
    def markers(self) -> int:
        """The number of markers in all states."""
        return self.ready.count + self.due.count + self.delayed.count + self.running.count

    @property
    def has_unmarked_jobs(self) -> bool:
        """Whether there are more jobs than markers."""
        return self.jobs.count > self.markers


def outline(
    queue: Queue, deadline: float | None, *others: Operation, seems_empty: bool = False
) -> Plan[Survey]:
    """Read a queue's state, in a time that does not grow with its backlog.

    With `seems_empty`, count the jobs first, and read no markers or workers if there is no job.
    That makes the polls of an idle queue cheaper.
    """
    keys = queue.keys
    now = yield from queue.now(deadline)
    began = queue.engine.clock()
    if seems_empty:
        counting = get(keys.job, prefix=True, count_only=True)
        jobs, *rest = yield from queue.read(counting, *others, deadline=deadline)
        if not jobs.count:
            empty = jobs  # stands for every range that was not read
            return Survey(now, began, jobs, empty, empty, empty, empty, empty, rest)
    later = keys.due_at(now + 1)
    jobs, ready, due, delayed, running, workers, *rest = yield from queue.read(
        get(keys.job, prefix=True, count_only=True),
        get(keys.ready, prefix=True, count_only=True),
        get(keys.due, later, limit=DUE_AT_ONCE),
        get(later, prefix_end(keys.due), limit=1, keys_only=True),
        get(keys.run, prefix=True, count_only=True),
        get(keys.worker, prefix=True),
        *others,
        deadline=deadline,
    )
    return Survey(now, began, jobs, ready, due, delayed, running, workers, rest)


def free_due(queue: Queue, seen: Survey, deadline: float | None) -> Plan[list[bool | Exception]]:
    """Make the due jobs ready; return the outcomes as `Queue.commit_moves` does."""
    keys = queue.keys
    drafts = []
    for marker in map(keys.marker, seen.due):
        record = marker.record._replace(since=layout.time_in(marker.key[len(keys.due) :]))
        draft = Draft().when(mod_revision(marker.key) == marker.revision)
        draft.then(delete(marker.key), delete(keys.delay + marker.job_id))
        drafts.append(draft.then(put(keys.ready + marker.job_id, record.encode())))
    return queue.commit_moves(drafts, deadline)


def abandoned(
    queue: Queue, seen: Survey, deadline: float | None, revision: int = 0
) -> Plan[list[Marker]]:
    """Read the markers of the jobs that dead workers were running.

    A running job's marker is `run/WORKER/ID`. So this reads all of `run/` except the prefixes of
    the live workers.
    """
    if not seen.running.count:
        return []
    keys = queue.keys
    alive = sorted(keys.run_of(each.key) for each in seen.workers if each.lease)
    gaps = zip([keys.run, *map(prefix_end, alive)], [*alive, prefix_end(keys.run)], strict=True)
    reads = [get(start, end, revision=revision) for start, end in gaps if start < end]
    markers: list[Marker] = []
    for at in range(0, len(reads), MOVES_AT_ONCE):
        for found in (yield from queue.read(*reads[at : at + MOVES_AT_ONCE], deadline=deadline)):
            markers += map(keys.marker, found)
    # Leave out markers newer than the survey: their worker may have started since, and so be alive
    # although `seen.workers` lacks it.
    older = (each for each in markers if each.revision <= seen.workers.revision)
    return [each for each in older if each.key not in seen.deleted]


def free_abandoned(
    queue: Queue,
    seen: Survey,
    spread: Callable[[Record], float],
    running: Container[bytes],
    deadline: float | None,
) -> Plan[list[bool | Exception]]:
    """Requeue each job of a dead worker, and count the attempt that the worker had begun.

    If a worker had several jobs, one of them may have killed it. So each gets a random delay of up
    to `spread` seconds, which makes it unlikely that the harmless jobs run beside that one again.
    The markers in `running` are left alone: the caller still runs those jobs, although it has lost
    its lease. That does not go for a job that was cancelled or has timed out.
    """
    by_worker = defaultdict(list)
    for marker in (yield from abandoned(queue, seen, deadline)):
        if marker.key not in running or marker.record.awaits:
            by_worker[marker.key.removesuffix(marker.job_id)].append(marker)
    requeued = []
    for markers in by_worker.values():
        for marker in markers:
            record = marker.record
            share = int.from_bytes(platforms.urandom(2)) / 0xFFFF
            delay = share * spread(record) if len(markers) > 1 else 0
            counted = record._replace(attempts=record.attempts + 1)
            requeued.append(endings.Requeue(marker, counted, delay))
    # Delete workers' keys that have no lease. A tool such as `import` wrote them, and they would
    # never expire.
    copies = [each.key for each in seen.workers if not each.lease]
    dropping = [Draft().when(lease_of(key) == 0).then(delete(key)) for key in copies]
    yield from queue.commit_moves(dropping, deadline)
    stored = yield from endings.store(queue, requeued, deadline)
    return [each if isinstance(each, Exception) else each is not Stored.LOST for each in stored]


def mark_unmarked(queue: Queue) -> Plan[list[bool | Exception]]:
    """Give each job without a marker a new one. This reads all keys of the queue."""
    keys = queue.keys
    (start,) = yield from queue.read(get(keys.job, count_only=True))
    with contextlib.suppress(errors.Compacted):
        jobs = yield from queue.scan(keys.job, start.revision, keys_only=True)
        unmarked = {each.key[len(keys.job) :]: each for each in jobs}
        for prefix in (keys.ready, keys.due, keys.run):
            for pair in (yield from queue.scan(prefix, start.revision, keys_only=True)):
                unmarked.pop(keys.marker(pair).job_id, None)
        named = yield from queue.scan(keys.name, start.revision)
        names = {each.value: each.key[len(keys.name) :] for each in named}
        delays = yield from queue.scan(keys.delay, start.revision)
        times = {each.key[len(keys.delay) :]: layout.time_in(each.value) for each in delays}
        drafts = []
        for job_id, job in unmarked.items():
            pairs = keys.waiting(job_id, Record(name=names.get(job_id)), times.get(job_id, 0))
            draft = Draft().when(mod_revision(job.key) == job.mod_revision)
            draft.when(version(keys.ready + job_id) == 0)
            # Rewrite the job's key to change its revision, so that another worker's Txn to mark the
            # same job fails. The condition that `ready/ID` is absent is not enough: it is true
            # again once a worker has taken the job, which would then get a second marker.
            touch = put(job.key, b"", ignore_value=True, ignore_lease=True)
            drafts.append(draft.then(touch, *(put(*pair) for pair in pairs)))
        return (yield from queue.commit_moves(drafts))
    return []
