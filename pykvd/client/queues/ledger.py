"""Keeps a worker's runs from their take until their endings are stored.

A run usually occupies a slot for all that time. It is *set aside*, without a slot, while its name
waits for a handler that has timed out, and while a quota refuses its ending.
"""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING, Final, Generic, NamedTuple

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.queues import endings
from pykvd.client.queues.endings import Failure, Stored, Success
from pykvd.client.recipes.session import L
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import calls, quotas

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.endings import Ending
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.runs import Run
    from pykvd.client.values import Quota

REFUSED_PAUSE: Final = 2.0
"""Seconds between two tries to store an ending for which there was no room."""
QUOTA_PATIENCE: Final = 60.0
"""Seconds after which a result that a prefix's quota refuses counts as one that never fits."""
ASIDE_MAX: Final = 1000
"""The most runs that are set aside for a quota. Further ones keep their slots, to bound memory."""


class _Unstored(NamedTuple, Generic[L]):
    run: Run[L]
    ending: Ending
    refused_since: float | None = None
    """Since when a prefix's quota has refused the ending; infinite while the store is full."""


class Ledger(Generic[L]):
    """The runs of one worker. Only the thread or task that calls the store changes them."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._clock = queue.engine.clock
        self.in_slots: dict[Run[L], None] = {}
        self.aside: dict[Run[L], None] = {}
        self._due: list[_Unstored[L]] = []
        self._refused: list[_Unstored[L]] = []
        self.retry_at = math.inf
        """When the refused endings are to be tried again."""

    @property
    def has_due(self) -> bool:
        """Whether an ending waits to be stored, and was not refused."""
        return bool(self._due)

    def runs(self) -> list[Run[L]]:
        """All runs whose markers the worker has."""
        return [*self.in_slots, *self.aside]

    def add(self, run: Run[L], ending: Ending) -> None:
        """Have the next `store` write an ending."""
        self._due.append(_Unstored(run, ending))

    def set_aside(self, run: Run[L]) -> None:
        """Free a run's slot, but keep its job."""
        if run in self.in_slots:
            self.aside[run] = None
            del self.in_slots[run]

    def store(self, *, is_leaving: bool, is_in_doubt: bool) -> Plan[bool]:
        """Store the endings that are due; return whether a job may now be ready or delayed.

        A worker that `is_leaving` does not wait for room. `is_in_doubt` says that an earlier try
        may have stored the endings unnoticed.
        """
        if is_leaving or self._clock() >= self.retry_at:
            self._due += self._refused
            self._refused = []
            self.retry_at = math.inf
        if not self._due:
            return False
        outcomes = yield from endings.store(self._queue, [each.ending for each in self._due])
        has_no_room = any(isinstance(each, errors.NoSpace) for each in outcomes)
        is_quota = has_no_room and (yield from self._is_prefix_full())
        tried, self._due = self._due, []
        has_requeued = False
        for each, outcome in zip(tried, outcomes, strict=True):
            run = each.run
            if isinstance(outcome, Exception):
                may_wait = isinstance(outcome, errors.NoSpace) and not is_leaving
                if not (may_wait and self._wait(each, outcome, is_quota=is_quota)):
                    self._give_up(each, outcome)
                continue
            self._forget(run)
            if outcome is Stored.LOST and not (is_in_doubt or run.has_timed_out):
                text = "the job %s has lost its claim; another worker may have had it"
                jobs_logger().warning(text, quoted(run.key))
            has_requeued |= outcome is not Stored.AS_ASKED or not isinstance(each.ending, Success)
        return has_requeued

    def _forget(self, run: Run[L]) -> None:
        self.in_slots.pop(run, None)
        self.aside.pop(run, None)

    def _wait(self, refused: _Unstored[L], error: Exception, *, is_quota: bool) -> bool:
        """Keep an ending for which there is no room; False if it has waited long enough."""
        run, ending, since = refused
        now = self._clock()
        if since is None:
            text = "the end of the job %s is waiting for room in the store: %s"
            jobs_logger().warning(text, quoted(run.key), str(error))
        since = min(now, math.inf if since is None else since) if is_quota else math.inf
        is_result = isinstance(ending, Success)
        if is_result and now - since >= QUOTA_PATIENCE:
            return False
        # In a full store the results of further jobs would be refused too, so keep the slot.
        if (is_quota or not is_result) and len(self.aside) < ASIDE_MAX:
            self.set_aside(run)
        self._refused.append(_Unstored(run, ending, since))
        self.retry_at = min(self.retry_at, now + REFUSED_PAUSE)
        return True

    def _give_up(self, refused: _Unstored[L], error: Exception) -> None:
        """Replace an ending that does not fit by a smaller one, if there is any."""
        run, ending, _ = refused
        if isinstance(ending, Success) and ending.ttl:
            self.add(run, run.without_result(error))
            return
        jobs_logger().warning("cannot store the end of %s: %s", quoted(run.key), str(error))
        if isinstance(ending, Failure) and ending.report.has_succeeded:
            self.add(run, run.success())  # a deletion needs no room, and the job must not run again
        else:
            self._forget(run)  # the worker gives the job back at its next check

    def _is_prefix_full(self) -> Plan[bool]:
        """After NoSpace, find out whether that came from a prefix's quota, not from the store."""
        engine = self._queue.engine
        key = prefix_of(engine) + self._queue.keys.result
        size = sum(len(x.ending.result) for x in self._due if isinstance(x.ending, Success))
        with contextlib.suppress(errors.Unimplemented, errors.PermissionDenied):
            covering = [
                x for x in (yield from quotas.list_(engine, None)) if key.startswith(x.prefix)
            ]
            if any(not each.warn and _may_refuse(each, size) for each in covering):
                return not (yield from calls.alarms(engine, None))
        return False


def _may_refuse(quota: Quota, size: int) -> bool:
    if quota.used_bytes is None or quota.used_keys is None:
        return True
    has_room = quota.used_bytes + size < (quota.max_bytes or math.inf)
    return not (has_room and quota.used_keys < (quota.max_keys or math.inf))
