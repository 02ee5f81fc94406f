"""A client's handle on one queue, with the reads and writes that the other modules build on.

A *move* is a Txn that changes a job's state (see `layout`). A *member* is a pykvd server; it can
choose the jobs to take itself. With etcd the client chooses them, in a *plain Txn* (see `taking`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final, TypeVar, cast

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.queues.layout import NANOSECONDS, Keys, Marker
from pykvd.client.recipes import waiting
from pykvd.client.services import expiring, paging
from pykvd.client.services.cancellation import bounded
from pykvd.client.txn import Draft, get, nested, txn_result
from pykvd.client.values import RangeResult
from pykvd.common.hints import with_hint
from pykvd.common.levels import Level

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue, TxnResult

T = TypeVar("T")

PAGE: Final = 1000
"""The most keys that a scan reads at once."""
MOVES_AT_ONCE: Final = 64
"""The most moves in one write, each a nested Txn: half of etcd's default `--max-txn-ops`.

etcd allows a nested Txn only that limit minus the number of operations in the outer Txn. So the
other half is left for the operations of a move.
"""


@dataclass
class Hints:
    """What a client remembers of a queue to save requests; stale values only cost time."""

    has_ready: bool = False
    """Whether further jobs were ready after the last one that was taken."""
    upkeep_at: float = -math.inf
    """When a caller that keeps finding jobs must next run `upkeep`, by `Engine.clock`.

    That module makes ready the delayed jobs that are due, and the jobs of dead workers.
    """
    contention: int = 0
    """Rises when a plain Txn loses a job to another worker, and falls with each success."""
    write_seconds: float = 0.0
    """The duration of the last plain Txn; it scales the pause after losing a job to a rival."""


@lru_cache(maxsize=1024)
def _hints(_client: object, _base: bytes) -> Hints:
    """Return a client's hints for a queue; cached, as programs may make a `Queue` for each call."""
    return Hints()


class Queue:
    """A queue or priority queue.

    Its own keys lie under `NAME#/`. With `inbox`, keys that programs write directly under `NAME/`
    become its jobs too (see `inbox`).
    """

    def __init__(
        self, engine: Engine, name: bytes, *, has_priorities: bool = False, inbox: bool = False
    ) -> None:
        self.engine = engine
        # The names "a/" and "a" give the same keys. That must hold for queues with and without
        # priorities, because pykvctl cannot tell the two kinds apart. In 0.15.0 a priority queue
        # did not strip the slash, so `self.name` keeps it, to find the jobs of that release.
        self.keys = Keys(name.removesuffix(b"/"))
        self.name = name if has_priorities else name.removesuffix(b"/")
        self.has_priorities = has_priorities
        self.inbox = arguments.flag("inbox", inbox)

    @property
    def hints(self) -> Hints:
        """What this process remembers of the queue."""
        return _hints(self.engine.writers, prefix_of(self.engine) + self.keys.base)

    @property
    def has_member_support(self) -> bool:
        """Whether the members can take many jobs in one write, and wake idle workers."""
        return self.engine.writers.level >= Level.V0_16

    def key_of(self, marker: Marker) -> bytes:
        """The job's key as `put` returned it, also if that was a `put` of 0.15.0 or earlier."""
        old_key = marker.record.old_key
        return self.name + b"/" + old_key if old_key else self.keys.job + marker.job_id

    def explained(self, plan: Plan[T]) -> Plan[T]:
        """Run `plan`, and add the queue's prefix as a hint to a PermissionDenied that it raises."""
        try:
            return (yield from plan)
        except errors.PermissionDenied as error:
            prefix = quoted(prefix_of(self.engine) + self.keys.base)
            hint = f"a queue's user needs readwrite on the prefix {prefix}"
            error.args = (with_hint(error.message, hint),)
            raise

    def now(self, deadline: float | None = None) -> Plan[int]:
        """The Unix time in nanoseconds by the member's clock; with etcd, by this host's."""
        seconds = yield from self.engine.member_time(bounded(self.engine, deadline))
        return int(seconds * NANOSECONDS)

    def due_after(self, delay: float, deadline: float | None = None) -> Plan[int]:
        """The Unix time in nanoseconds `delay` seconds from now; 0 if there is no delay."""
        if not delay:
            return 0
        self.hints.upkeep_at = -math.inf
        return (yield from self.now(deadline)) + math.ceil(delay * NANOSECONDS)

    def read(self, *reads: Operation, deadline: float | None = None) -> Plan[list[RangeResult]]:
        """Run several reads at one revision."""
        request = Draft().then(*reads).request
        timeout = bounded(self.engine, deadline)
        response = yield from self.engine.call(methods.REPEATABLE_TXN, request, timeout)
        done = txn_result(request, response)
        ranges = cast("list[RangeResult]", done.responses)
        return [RangeResult(done.revision, each.kvs, each.count, each.more) for each in ranges]

    def scan(
        self,
        prefix: bytes,
        revision: int = 0,
        *,
        keys_only: bool = False,
        deadline: float | None = None,
    ) -> Plan[list[KeyValue]]:
        """Read all keys with a prefix, in pages."""
        request = get(prefix, prefix=True, limit=PAGE, revision=revision, keys_only=keys_only)
        found: list[KeyValue] = []
        while True:
            (page,) = yield from self.read(request, deadline=deadline)
            found += page.kvs
            if not (page.more and page.kvs):
                return found
            paging.advance_page(request.request_range, page.kvs, PAGE)

    def running_markers(
        self, job_id: bytes, revision: int, deadline: float | None
    ) -> Plan[list[Marker]]:
        """Find a job's markers under `run/`; the workers' concurrency bounds the cost of that."""
        running = yield from self.scan(self.keys.run, revision, deadline=deadline)
        return [self.keys.marker(each) for each in running if each.key.endswith(job_id)]

    def commit(self, draft: Draft, deadline: float | None = None) -> Plan[TxnResult]:
        """Commit a Txn that, unlike one of `commit_move`, may not exceed the storage quota."""
        return waiting.commit(self.engine, draft, bounded(self.engine, deadline))

    def commit_move(
        self,
        draft: Draft,
        deadline: float | None = None,
        *,
        is_repeatable: bool = True,
        spare_room: bool = True,
        in_doubt: Callable[[], None] | None = None,
    ) -> Plan[TxnResult]:
        """Commit a move, which may slightly exceed the storage quota.

        Otherwise workers could not finish jobs, and so free space, in a full store. `is_repeatable`
        says that applying the Txn twice is harmless, so it may be resent after a lost response even
        to etcd, which does not detect duplicates. For `in_doubt` see `Engine.call`.
        """
        method = methods.GUARDED_TXN if is_repeatable else methods.TXN
        request = Draft().request
        request.CopyFrom(draft.request)  # the write replaces each `ttl` with a lease
        timeout = bounded(self.engine, deadline)
        response = yield from expiring.write(
            self.engine,
            method,
            request,
            timeout,
            one_lease=True,
            spare_room=spare_room,
            in_doubt=in_doubt,
        )
        return txn_result(request, response)

    def commit_moves(
        self, drafts: Sequence[Draft], deadline: float | None = None, *, spare_room: bool = True
    ) -> Plan[list[bool | Exception]]:
        """Commit independent moves in few writes; return whether each one's conditions held.

        For a move that does not fit a request or the store, the list has the error instead.
        Without `spare_room`, a full store raises NoSpace.
        """
        if not drafts:
            return []
        if len(drafts) <= MOVES_AT_ONCE:
            try:
                whole = drafts[0] if len(drafts) == 1 else Draft().then(*map(nested, drafts))
                done = yield from self.commit_move(whole, deadline, spare_room=spare_room)
                return [*map(bool, [done] if len(drafts) == 1 else done.responses)]
            except (errors.EtcdError, ValueError) as error:
                if not does_not_fit(error) or (
                    isinstance(error, errors.NoSpace) and not spare_room
                ):
                    raise
                if len(drafts) == 1:
                    return [error]
        half = len(drafts) // 2
        first = yield from self.commit_moves(drafts[:half], deadline, spare_room=spare_room)
        return first + (
            yield from self.commit_moves(drafts[half:], deadline, spare_room=spare_room)
        )


def does_not_fit(error: Exception) -> bool:
    """Whether a write was refused for its size or form, so that a smaller one may succeed."""
    is_refusal = isinstance(error, ValueError | errors.InvalidArgument | errors.ResourceExhausted)
    return is_refusal and not isinstance(error, errors.TooManyRequests)
