"""Adds jobs to a queue.

Workers get jobs in the order of their IDs, which consist of a priority and a time. A new ID is made
to sort after all stored IDs of its priority, so the order does not depend on the producers' clocks.
The exception is `Producer.operation`, which cannot read the queue, and uses its host's clock.

A job may have a *name*, which no other job of the queue has: the key `name/NAME` holds that job's
ID. Each put of a value rewrites that key, so its revision tells which value is the newest.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.inputs import arguments
from pykvd.client.queues import layout
from pykvd.client.queues.layout import NANOSECONDS, NEW, Marker, Record
from pykvd.client.recipes.keys import new_keys
from pykvd.client.services import batches
from pykvd.client.txn import (
    Condition,
    Draft,
    ItemPut,
    Operation,
    delete,
    get,
    mod_revision,
    put,
    value,
    version,
)
from pykvd.common import clocks

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.client.queues.queue import Queue
    from pykvd.common.clocks import Duration
    from pykvd.pb import rpc_pb2 as rpc


class Name(NamedTuple):
    """The key `name/NAME`, as it was read."""

    revision: int = 0
    """When a value was last put with this name; 0 if the key does not exist."""
    job_id: bytes = b""
    has_job: bool = False
    """Whether the job with that ID exists."""
    running: Marker | None = None
    """If the job is gone but its handler has not ended yet, the marker that shows that."""


def read_name(queue: Queue, name: bytes, deadline: float | None) -> Plan[Name]:
    """Read who has a name."""
    (found,) = yield from queue.read(get(queue.keys.name + name), deadline=deadline)
    if not found:
        return Name()
    job_id = found[0].value
    (job,) = yield from queue.read(get(queue.keys.job + job_id, keys_only=True), deadline=deadline)
    running = [] if job else (yield from queue.running_markers(job_id, 0, deadline))
    return Name(found[0].mod_revision, job_id, bool(job), next(iter(running), None))


class Producer:
    """Adds jobs with one priority and delay; raises TypeError or ValueError."""

    def __init__(self, queue: Queue, priority: int, delay: Duration) -> None:
        self._queue = queue
        self._engine = queue.engine
        self._keys = queue.keys
        self._priority = layout.priority_text(
            arguments.integer("priority", priority, 0, layout.MAX_PRIORITY)
        )
        self._delay = arguments.delay("delay", delay)

    def put(self, payload: Data, name: Data | None = None) -> Plan[bytes]:
        """Add a job, or update the one with this name; return its key."""
        data = arguments.data("value", payload)
        deadline = self._engine.deadline(None)
        if name is None:
            return self._queue.explained(self._put(data, deadline))
        return self._queue.explained(self._put_named(data, arguments.key("name", name), deadline))

    def put_many(self, payloads: Iterable[Data]) -> Plan[list[bytes]]:
        """Add jobs in order and return their keys; an error lists the keys already written."""
        if isinstance(payloads, Mapping):
            raise TypeError(f"values: expected a list, got {type(payloads).__name__}")
        data = [arguments.data("values", each) for each in arguments.several("values", payloads)]
        return self._queue.explained(self._put_many(data))

    def operation(self, payload: Data) -> ItemPut:
        """Return an operation that adds a job, for the caller to include in its own Txn."""
        (job_id,) = new_keys(self._priority, 1)
        due = clocks.time_ns() + int(self._delay * NANOSECONDS) if self._delay else 0
        request = self._adding(job_id, arguments.data("value", payload), NEW, due)
        operation = Operation(request_txn=request)
        return ItemPut(self._keys.job + job_id, operation, prefix_of(self._engine))

    def _put(self, data: bytes, deadline: float) -> Plan[bytes]:
        engine = self._engine
        due = yield from self._queue.due_after(self._delay, deadline)
        (job_id,) = new_keys(self._priority, 1)
        # Try an ID from this host's clock, on condition that no stored ID is later. This usually
        # succeeds, and then the last stored ID need not be read.
        request = self._adding(job_id, data, NEW, due)
        start, end = self._later_than(job_id)
        request.compare.add(key=start, range_end=end, target=Condition.VERSION, version=0)
        if not (yield from engine.call(methods.TXN, request, engine.left(deadline))).succeeded:
            (job_id,) = yield from self._next_ids(1, deadline)
            request = self._adding(job_id, data, NEW, due)
            yield from engine.call(methods.TXN, request, engine.left(deadline))
        return self._keys.job + job_id

    def _put_named(self, data: bytes, name: bytes, deadline: float) -> Plan[bytes]:
        while True:
            found = yield from read_name(self._queue, name, deadline)
            job_id, draft = yield from self.named(data, Record(name=name), found, deadline)
            if (yield from self._queue.commit(draft, deadline)):
                return self._keys.job + job_id
            if self._engine.clock() >= deadline:
                raise errors.DeadlineExceeded("others have kept changing the job with this name")

    def named(
        self,
        data: bytes,
        record: Record,
        name: Name,
        deadline: float | None,
        *,
        lease: int = 0,
        new_id: bytes = b"",
    ) -> Plan[tuple[bytes, Draft]]:
        """Return the ID and the Txn that add or update the job with the name in `record`.

        The Txn replaces the name's dead letter, and fails if the name's job has changed.
        A new job's payload gets the `lease`, and its ID is `new_id` if that is given.
        """
        assert record.name is not None
        keys = self._keys
        if name.has_job:
            job_id = name.job_id
            draft = yield from self._updating(job_id, data, record, deadline)
        elif name.running:
            # The new value takes the place of the cancelled job, whose ending will requeue it.
            job_id = name.job_id
            due = yield from self._queue.due_after(self._delay, deadline)
            draft = Draft().when(mod_revision(name.running.key) == name.running.revision)
            draft.then(put(keys.job + job_id, data), put(keys.name + record.name, job_id))
            draft.then(*([put(keys.delay + job_id, layout.time_text(due))] if due else []))
        else:
            due = yield from self._queue.due_after(self._delay, deadline)
            job_id = new_id or (yield from self._next_ids(1, deadline))[0]
            payload, *others = self._pairs(job_id, data, record, due)
            draft = Draft().then(put(*payload, lease=lease or None), *(put(*x) for x in others))
        if name.job_id and not name.has_job:
            draft.when(version(keys.job + name.job_id) == 0).then(delete(keys.failed + name.job_id))
        return job_id, draft.when(mod_revision(keys.name + record.name) == name.revision)

    def _updating(
        self, job_id: bytes, data: bytes, record: Record, deadline: float | None
    ) -> Plan[Draft]:
        """Build the Txn that replaces an existing named job's payload, delay and attempt count."""
        assert record.name is not None
        keys = self._keys
        due = yield from self._queue.due_after(self._delay, deadline)
        name_key = keys.name + record.name
        ready_key = keys.ready + job_id
        delay_key = keys.delay + job_id
        found, delay = yield from self._queue.read(
            get(ready_key), get(delay_key), deadline=deadline
        )
        if delay and not found:
            due_key = keys.due_at(layout.time_in(delay[0].value), job_id)
            (found,) = yield from self._queue.read(get(due_key), deadline=deadline)
        draft = Draft().when(value(name_key) == job_id, version(keys.job + job_id) > 0)
        draft.when(mod_revision(delay_key) == (delay[0].mod_revision if delay else 0))
        pairs = {keys.job + job_id: data, name_key: job_id}
        if found:
            marker = keys.marker(found[0])
            draft.when(mod_revision(marker.key) == marker.revision)
            pairs.update(keys.waiting(job_id, record._replace(old_key=marker.record.old_key), due))
            draft.then(*(delete(key) for key in (marker.key, delay_key) if key not in pairs))
        else:
            # The job is running. This Txn rewrites `name/NAME`, so when the attempt ends, the
            # worker will see that this key is newer than the job's marker. It will then requeue the
            # job, delayed until the time in `delay/ID` if that key exists.
            draft.when(version(ready_key) == 0)
            draft.then(put(delay_key, layout.time_text(due)) if due else delete(delay_key))
        return draft.then(*(put(*pair) for pair in pairs.items()))

    def _put_many(self, data: list[bytes]) -> Plan[list[bytes]]:
        if not data:
            return []
        due = yield from self._queue.due_after(self._delay)
        ids = yield from self._next_ids(len(data), None)
        pairs: list[tuple[bytes, bytes]] = []
        for job_id, payload in zip(ids, data, strict=True):
            pairs += self._pairs(job_id, payload, NEW, due)
        width = len(pairs) // len(data)
        send = partial(self._engine.call, methods.TXN)
        yield from batches.write_pairs(self._engine, "values", pairs, send, width)
        return [key for key, _ in pairs[::width]]

    def _next_ids(self, many: int, deadline: float | None) -> Plan[list[bytes]]:
        later = self._later_than(*new_keys(self._priority, 1))
        reading = get(*later, descending=True, limit=1, keys_only=True)
        (last,) = yield from self._queue.read(reading, deadline=deadline)
        start = len(self._keys.job + self._priority)
        return new_keys(self._priority, many, layout.time_in(last[0].key[start:]) if last else 0)

    def _later_than(self, job_id: bytes) -> tuple[bytes, bytes]:
        """The key range of the jobs that have this ID's priority, from this ID to the last one."""
        return self._keys.job + job_id, self._keys.job + self._priority + b":"  # ":" follows "9"

    def _pairs(
        self, job_id: bytes, data: bytes, record: Record, due: int
    ) -> list[tuple[bytes, bytes]]:
        """The keys and values of a new job; the first is its payload."""
        pairs = [(self._keys.job + job_id, data), *self._keys.waiting(job_id, record, due)]
        if record.name:
            pairs.append((self._keys.name + record.name, job_id))
        return pairs

    def _adding(self, job_id: bytes, data: bytes, record: Record, due: int) -> rpc.TxnRequest:
        return batches.transaction_of(self._pairs(job_id, data, record, due), batches.MAX_OPS)
