"""The logic of `Queue.get`, which deletes a job in the same write that fetches it.

If the caller is cancelled or gets Ctrl-C before it has received the payload, the job is written
back, so that it is not lost.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.queues import removal
from pykvd.client.queues.search import Search
from pykvd.client.queues.taking import Order
from pykvd.client.runtime.log import logger
from pykvd.client.services.cancellation import GRACE, UNDO_TIMEOUT, finished
from pykvd.client.txn import Draft, nested, put, value

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.taking import Taken


def get(queue: Queue, deadline: float | None, *, blocking: bool) -> Plan[bytes]:
    """Remove the first job and return its payload, or wait for one; raises QueueEmpty."""
    search = Search(queue)
    return search.first(partial(_remove, queue, search, deadline), deadline, blocking=blocking)


def _remove(queue: Queue, search: Search, deadline: float | None) -> Plan[bytes | None]:
    removed: list[Taken] = []

    def remove() -> Plan[bytes | None]:
        removed.extend((yield from search.take(Order(None, 1, []))))
        if not removed:
            return None
        job = removed[0]
        # If the job was put with `name=`, delete the key that maps the name to the job. A failure
        # is harmless, because `put` ignores such a key if its job is gone.
        if freeing := removal.freeing_name(queue, job.marker.record.name, job.marker.job_id):
            with contextlib.suppress(errors.EtcdError):
                yield from queue.commit_move(Draft().then(*freeing), deadline)
        return job.payload

    # Always pass a deadline to `finished`: only then does the blocking client run `remove` in
    # another thread, where Ctrl-C cannot lose a job that is already deleted.
    # The caller's timeout only limits the wait for a job. A take that was sent deletes its job, and
    # a full quota might refuse to have that job back, so the take gets the time of a whole call.
    deadline = max(deadline or 0, queue.engine.deadline(None))
    give_back = partial(_give_back, queue, removed)
    try:
        return (yield from finished(queue.engine, remove(), give_back, deadline))
    except errors.EtcdError:
        raise
    except TimeoutError:
        raise TimeoutError("no job in time: the servers are slow") from None


def _give_back(queue: Queue, removed: list[Taken], timeout: float) -> Plan[None]:
    """Write back the job that `get` has deleted, because its caller has stopped waiting for it.

    A `timeout` below UNDO_TIMEOUT means that the caller is waiting for this clean-up; otherwise it
    runs in the background.
    """
    if removed and timeout >= UNDO_TIMEOUT:
        yield from _restore(queue, removed.pop())
    elif removed:
        # The caller waits only briefly. If that time runs out, let the write finish in the
        # background instead of cancelling and repeating it, which could add the job twice.
        restoring = _restore(queue, removed.pop())
        until = queue.engine.clock() + timeout - GRACE
        with contextlib.suppress(TimeoutError):
            yield from finished(queue.engine, restoring, partial(_give_back, queue, removed), until)


def _restore(queue: Queue, job: Taken) -> Plan[None]:
    """Write an undelivered job back under its old ID, unless a newer job has taken its `name`."""
    keys = queue.keys
    marker = job.marker
    puts = Draft().then(put(keys.job + marker.job_id, job.payload))
    puts.then(put(keys.ready + marker.job_id, marker.record.encode()))
    # Put the keys in a nested Txn, as `taking` does. Unlike pykvd, etcd lets no write exceed its
    # storage quota, but it checks only a Txn's top-level puts against the quota. So a full etcd
    # still accepts the job that it has just deleted.
    if name := marker.record.name:
        puts.then(put(keys.name + name, marker.job_id))
        draft = Draft().when(value(keys.name + name) != marker.job_id).otherwise(nested(puts))
    else:
        draft = Draft().then(nested(puts))
    try:
        yield from queue.commit_move(draft, is_repeatable=False)
    except (errors.EtcdError, ValueError) as error:
        key = quoted(queue.key_of(marker))
        logger().warning("%s may be lost, as putting it back failed: %s", key, str(error))
