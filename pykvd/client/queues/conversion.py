"""Converts a queue's old jobs (see `old_jobs`) to today's keys, and drops them on request.

One Txn deletes an old job with its helper keys, and writes the new keys. So no job is lost or
doubled, whoever else converts, and whenever a process dies. A job that a worker of 0.15.0 has
claimed stays until that claim ends.

A conversion leaves the old payload in the store's history, so converting a whole backlog at once
could fill the store. Therefore the next batch waits until workers have taken half of the last one.
"""

from __future__ import annotations

import math
import re
from collections import deque
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.queues import dead_letters, inbox, layout
from pykvd.client.queues.old_jobs import OldJobs, digest, foreign_note, generated_id
from pykvd.client.queues.queue import MOVES_AT_ONCE
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import leases
from pykvd.client.txn import Draft, get, mod_revision, nested, put, version

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.old_jobs import OldJob
    from pykvd.client.queues.producing import Name
    from pykvd.client.queues.queue import Queue
    from pykvd.client.values import DeadLetter

BYTES_AT_ONCE: Final = 512 << 10
"""The most bytes of payloads in one batch, unless a single job has more."""
SHORT_LISTING: Final = 200
"""A listing of at most this many keys is cheap, so the next one needs no pause."""
LISTING_REST: Final = 20
"""After a longer listing, the next one waits this many times its duration."""


@dataclass
class _Progress:
    """How far a client has come with a queue's old jobs; its calls and threads share this."""

    jobs: deque[bytes] = field(default_factory=deque)
    letters: deque[bytes] = field(default_factory=deque)
    list_at: float = -math.inf
    """The earliest time of the next listing."""
    middle: bytes = b""
    """The ID of the middle one of the jobs that the last batch has made ready."""
    place: int = 0
    """Rises with each job, so that inbox keys of one revision keep their order."""
    warnings: set[str] = field(default_factory=set)


@lru_cache(maxsize=1024)
def _progress(*_client_and_queue: object) -> _Progress:
    return _Progress()


class Converter:
    """Converts old jobs for one call of `get`, `claim` or `work`."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        name = prefix_of(queue.engine) + queue.name
        self._progress = _progress(queue.engine.writers, name, queue.has_priorities, queue.inbox)
        self.old = OldJobs(queue, writes=True)

    def step(self) -> Plan[list[bool]]:
        """Convert the next batch if it is needed.

        The result is empty if no old job is left to try. Otherwise the caller should come again
        before its next take; the result then contains True if a job may have become ready.
        """
        progress = self._progress
        try:
            if self._queue.engine.clock() >= progress.list_at:
                yield from self._list()
            outcomes = yield from self._convert(progress.letters)
            if (yield from self._has_enough_ready()):
                return [True]
            outcomes += yield from self._convert(progress.jobs)
        except errors.PermissionDenied:
            yield from self.old.note_denial()
            return []
        except BaseException:
            progress.list_at = -math.inf  # or later jobs would overtake those of this batch
            raise
        if True in outcomes and not progress.jobs:
            progress.list_at = -math.inf
        return outcomes

    def convert_letters(self) -> Plan[None]:
        """Convert all old dead letters."""
        keys = deque((yield from self.old.listing()).letters)
        while (yield from self._convert(keys)):
            pass

    def _list(self) -> Plan[None]:
        progress = self._progress
        clock = self._queue.engine.clock
        began = clock()
        found = yield from self.old.listing()
        progress.jobs = deque(found.jobs)
        progress.letters = deque(found.letters)
        rest = LISTING_REST * (clock() - began) if found.size > SHORT_LISTING else 0
        progress.list_at = began + rest
        if found.foreign:
            self._warn_once("foreign", foreign_note(self._queue, found.foreign))

    def _has_enough_ready(self) -> Plan[bool]:
        """Whether the next job to convert would have to wait behind half of the last batch."""
        queue = self._queue
        middle = self._progress.middle
        try:
            item = self.old.item_of(self._progress.jobs[0]) or b""
        except IndexError:
            return False
        if not middle or inbox.priority_of(queue, item) < int(middle.partition(b"/")[0]):
            return False
        return bool((yield from queue.read(get(queue.keys.ready + middle, keys_only=True)))[0])

    def _convert(self, keys: deque[bytes]) -> Plan[list[bool]]:
        """Convert the next batch of `keys`; return for each job whether this client was first."""
        while keys:
            jobs = yield from self._next_batch(keys)
            try:
                outcomes = yield from self._commit(jobs, is_full=False)
            except errors.NoSpace:
                # Only a job that can run at once frees space. It may use the store's spare room,
                # but must leave most of that to the workers' takes.
                waiting = [each for each in jobs if each.state == "waiting"]
                keys.extendleft(each.pair.key for each in reversed(waiting[1:]))
                jobs = waiting[:1]
                outcomes = yield from self._commit(jobs, is_full=True)
            for job, outcome in zip(jobs, outcomes, strict=True):
                if isinstance(outcome, Exception):
                    text = f"cannot convert the job {quoted(job.pair.key)} yet: {outcome}"
                    self._warn_once(type(outcome).__name__, text)
                if isinstance(outcome, errors.NoSpace):
                    return []
            if decided := [each for each in outcomes if isinstance(each, bool)]:
                return decided
        return []

    def _next_batch(self, keys: deque[bytes]) -> Plan[list[OldJob]]:
        wanted: list[bytes] = []
        while keys and len(wanted) < MOVES_AT_ONCE:
            try:
                wanted.append(keys.popleft())
            except IndexError:  # another thread has taken the last key
                break
        jobs = [each for each in (yield from self.old.read(wanted)) if each.state != "claimed"]
        sizes = accumulate(len(each.pair.value) for each in jobs)
        fitting = max(sum(size <= BYTES_AT_ONCE for size in sizes), 1)
        keys.extendleft(each.pair.key for each in reversed(jobs[fitting:]))
        return jobs[:fitting]

    def _commit(self, jobs: list[OldJob], *, is_full: bool) -> Plan[list[bool | Exception]]:
        queue = self.old.queue
        progress = self._progress
        drafts = []
        ready = []
        names = yield from inbox.names_of(queue, jobs)
        for job in jobs:
            draft = Draft()
            draft.request.CopyFrom(job.removal.request)
            if job.state == "failed":
                yield from _add_letter(queue, job, draft)
            else:
                progress.place = max(progress.place + 1, job.pair.mod_revision)
                ready += yield from _add_job(queue, job, names, progress.place, draft)
            # etcd does not count nested puts against its quota, so a full etcd can be drained too.
            drafts.append(Draft().then(nested(draft)) if is_full else draft)
        outcomes = yield from queue.commit_moves(drafts, spare_room=is_full)
        if ready and True in outcomes:
            progress.middle = sorted(ready)[len(ready) // 2]
        return outcomes

    def _warn_once(self, kind: str, text: str) -> None:
        if kind not in self._progress.warnings:
            self._progress.warnings.add(kind)
            jobs_logger().warning("%s", text)


def _add_job(
    queue: Queue, job: OldJob, names: dict[bytes, Name], place: int, draft: Draft
) -> Plan[list[bytes]]:
    """Add the writes of a job's new keys to `draft`; return its ID if it gets ready."""
    keys = queue.keys
    delay = 0
    if job.delay:
        # The time that is left is rounded down to seconds, and a job must not come early.
        delay = (yield from leases.time_to_live(queue.engine, job.delay, None, keys=False)).ttl + 1
    if job_id := generated_id(job.item):
        pairs = keys.waiting(job_id, job.record, (yield from queue.due_after(delay)))
        # The job exists already if a tool such as `import` has brought its old key back.
        adding = Draft().when(version(keys.job + job_id) == 0)
        adding.then(put(keys.job + job_id, job.pair.value, lease=job.pair.lease or None))
        draft.then(nested(adding.then(*(put(*pair) for pair in pairs))))
    else:
        job_id = yield from inbox.add(queue, job, names[job.item], place, delay, draft)
    return [job_id] if job_id and not delay else []


def _add_letter(queue: Queue, job: OldJob, draft: Draft) -> Plan[None]:
    """Add the write of a dead letter's new key to `draft`."""
    stored = _encoded(job)
    priority = layout.priority_text(inbox.priority_of(queue, job.item))
    revision = layout.time_text(_revision_of(job))
    key = other_key = queue.keys.failed + priority + revision + digest(job.item)
    if job_id := generated_id(job.item):
        key = queue.keys.failed + job_id
        (found,) = yield from queue.read(get(key))
        draft.when(mod_revision(key) == (found[0].mod_revision if found else 0))
        if found and found[0].value != stored:  # an earlier failure of a job with the same key
            key = other_key
    draft.then(put(key, stored))


def _revision_of(letter: OldJob) -> int:
    return max(int(letter.pair.key.rpartition(b"/")[2][:18]), 1)


def _encoded(letter: OldJob) -> bytes:
    fields = layout.decode_fields(letter.error)
    report = dead_letters.Report(
        error=layout.text_in(fields, "error"),
        host=layout.text_in(fields, "host"),
        pid=layout.number_in(fields, "pid"),
    )
    name = None if generated_id(letter.item) else re.sub(rb"/at-\d+/[^/]*\Z", b"", letter.item)
    record = layout.Record(name=name, old_key=letter.item)
    return dead_letters.encode(report, record, letter.pair.value, _revision_of(letter))


def letter_of(job: OldJob) -> DeadLetter:
    """An old dead letter, as it will be after its conversion, but with its old key."""
    return dead_letters.decode(job.pair._replace(value=_encoded(job)))
