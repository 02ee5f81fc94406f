"""The logic of `Queue.claim`: a worker that writes its key, takes one job, and deletes its key.

The *block* is the program's `with queue.claim()`. To *release* the job is to store the attempt's
ending (`endings`). The claim is *lost* if its lease expires or the job is cancelled before that.
"""

from __future__ import annotations

import contextlib
import math
from functools import partial
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import errors
from pykvd.client.core.misuse import quoted, warn_once
from pykvd.client.queues import dead_letters, endings
from pykvd.client.queues.endings import Stored
from pykvd.client.queues.registration import Registration
from pykvd.client.queues.search import Search
from pykvd.client.queues.taking import Order
from pykvd.client.recipes.session import L
from pykvd.client.services.cancellation import GRACE, undo
from pykvd.client.txn import delete, get, never

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.endings import Ending
    from pykvd.client.queues.layout import Marker
    from pykvd.client.queues.queue import Queue
    from pykvd.client.queues.retries import RetryPolicy
    from pykvd.client.queues.taking import Taken
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition

MANY_ATTEMPTS: Final = 10
"""From this attempt at a job on, `claim` warns that the job may be retried for ever.

It does so only if the program has set neither `attempts` nor `retry_delay`.
"""


class Claim(Generic[L]):
    """The state of one `with queue.claim()` block; implements `locks.acquisitions.Recipe`."""

    def __init__(self, queue: Queue, session: Session[L], policy: RetryPolicy) -> None:
        self._queue = queue
        self._session = session
        self._policy = policy
        self._worker: Registration[L] | None = None
        self._marker: Marker | None = None
        """The claimed job's marker; None once the job's release has begun."""
        self._marker_key = self.key = b""
        self.name: bytes | None = None
        self.attempt = 0
        self.acquired = False
        """Whether the `with` block has begun and not ended, even if the job was given back."""
        self.has_begun = False
        """Whether the program's block has received the job; if so, `abandon` uses up an attempt."""
        self._is_guarded = False
        """Whether the block has used `held` or `progress`."""
        self.was_lost = False
        """Whether the release found that the claim had already been lost."""

    @property
    def has_job(self) -> bool:
        """Whether this process has claimed a job, and not released it since."""
        return bool(self._marker and self._worker and not self._worker.session.inherited)

    def held(self) -> Condition:
        """A condition for the program's Txns that is true only while this claim has the job."""
        self._is_guarded = self.has_job or self._is_guarded
        if self._worker:
            return self._worker.held(self._marker)
        return self._session.guard(never(self._queue.keys.base))

    def begin(self, deadline: float | None, *, blocking: bool) -> Plan[bytes]:
        """Take the first ready job, or wait for one; return its payload. Raises QueueEmpty."""
        search = Search(self._queue, self._policy.spread)
        attempt = partial(self._try, search, deadline)
        try:
            job = yield from search.first(attempt, deadline, blocking=blocking)
        except GeneratorExit:
            raise
        except BaseException as failure:
            # A job may have been taken before the error or interrupt, and must not stay claimed.
            yield from self._give_up(failure, deadline)
            raise
        self._marker = marker = job.marker
        self._marker_key = marker.key
        self.key = self._queue.key_of(marker)
        self.name = marker.record.name
        self.attempt = self._policy.attempt_of(marker.record)
        self.acquired = True
        if self.attempt >= MANY_ATTEMPTS and not (self._policy.attempts or self._policy.has_delay):
            text = (
                f"the job {quoted(self.key)} has come {self.attempt} times, and will for as long "
                "as it fails; give claim() attempts= to set it aside, or retry_delay= to let other "
                "jobs pass"
            )
            warn_once(self._queue.engine, "attempts", self._queue.name, text)
        return job.payload

    def _try(self, search: Search, deadline: float | None) -> Plan[Taken | None]:
        if self._worker and not self._worker.is_kept:
            yield from self._leave(deadline)
        worker = self._worker = self._worker or Registration(self._queue, self._session, 1)
        try:
            for job in (yield from search.take(Order(worker, 1, [], deadline))):
                if not (failure := self._policy.verdict(job.marker)):
                    return job
                _raise_refusal((yield from endings.store(self._queue, [failure], deadline)))
            if search.expects_job:
                return None  # more jobs seem ready, so keep the lease for the next try
        except errors.LeaseLost:
            pass
        except errors.Unavailable as error:
            # The failed write may still have taken a job. Stop renewing the lease, so that `_leave`
            # runs and gives that job back: below, or at the start of the next `_try`.
            worker.let_go()
            if isinstance(error, TimeoutError) or not error.maybe_applied:
                raise
        yield from self._leave(deadline)
        return None

    def progress(self, data: bytes) -> Plan[bool]:
        """Replace the job's payload; False if the claim is lost.

        Also False if a producer has meanwhile replaced the job by a `put` with the same `name`.
        """
        if not (self.has_job and self._marker and self._worker):
            raise RuntimeError("the claim has no job")
        self._is_guarded = True
        return endings.save_progress(self._queue, self._marker, self._worker.is_alive(), data)

    def ending(
        self, *, has_failed: bool, failure: BaseException | None
    ) -> tuple[Ending | None, Exception | None]:
        """Return the block's ending, and any exception of the program's `retry_delay` function."""
        if not (self.has_job and self._marker):
            return None, None
        if has_failed:
            return self._policy.after(self._marker, failure, partial(_report, failure))
        return endings.Success(self._marker, guard=self.held() if self._is_guarded else None), None

    def end(self, ending: Ending | None) -> Plan[None]:
        """Note that the `with` block has ended, and store the job's `ending` if there is one."""
        self.acquired = False
        self.was_lost = False
        if ending:
            yield from self._release(ending)

    def give_back(self) -> Plan[None]:
        """Make the job ready for other workers at once, without using up an attempt."""
        assert self._marker is not None
        self.has_begun = False
        return self._release(endings.given_back(self._marker))

    def abandon(self) -> Plan[None]:
        """Give up the job without an ending; if the block had received it, that uses an attempt."""
        self.acquired = False
        return self._give_up(None, None)

    def _release(self, ending: Ending) -> Plan[None]:
        worker = self._worker
        assert worker is not None
        self._marker = None
        self.was_lost = not worker.is_kept
        try:
            yield from self._queue.explained(self._store(worker, ending))
        except GeneratorExit:
            raise
        except BaseException as failure:
            # The ending may not be stored, so end the lease: other workers then get the job.
            yield from self._give_up(failure, None)
            raise
        if not isinstance(ending, endings.Success):
            self._queue.hints.upkeep_at = -math.inf

    def _store(self, worker: Registration[L], ending: Ending) -> Plan[None]:
        queue = self._queue
        doubts: list[bool] = []
        if not isinstance(ending, endings.Failure):
            # Try to end the job and delete the worker's key in one write. Its conditions fail only
            # if the claim is lost, or a producer has meanwhile replaced the job by a `put` with the
            # same `name`.
            draft = yield from endings.transaction(queue, ending, None)
            draft.when(worker.is_alive()).then(delete(worker.key))
            if (yield from queue.commit_move(draft, in_doubt=partial(doubts.append, True))):
                return (yield from worker.note_left())
            (registered,) = yield from queue.read(get(worker.key))
            self.was_lost |= not (registered or doubts)
        outcomes = yield from endings.store(queue, [ending])
        _raise_refusal(outcomes)
        # The outcome is LOST if the marker was gone, which normally means that the claim was
        # lost. But if a response to the write above went missing (`doubts`), that write itself may
        # have removed the marker.
        self.was_lost |= outcomes[0] is Stored.LOST and not doubts
        with contextlib.suppress(errors.EtcdError):
            # If a guard has refused the success, the marker is still there, and uses an attempt.
            yield from worker.leave([ending.marker.key])
        return None

    def _leave(self, deadline: float | None) -> Plan[None]:
        if self._worker:
            yield from self._worker.leave((), deadline)
            self._worker = None

    def _give_up(self, failure: BaseException | None, deadline: float | None) -> Plan[None]:
        """Delete the worker's key, so that other workers can get its job.

        That happens at once if servers respond, else in the background.
        """
        engine = self._queue.engine
        worker, self._worker = self._worker, None
        running = [self._marker_key] if self.has_begun else []
        self._marker = None
        if worker and worker.may_exist and not worker.session.inherited:
            self._queue.hints.upkeep_at = -math.inf
            worker.let_go()

            def leave(timeout: float) -> Plan[None]:
                return worker.leave(running, engine.clock() + timeout - GRACE)

            yield from undo(engine, leave, failure, deadline)


def _report(failure: BaseException | None) -> dead_letters.Report:
    """A block's exception reaches the program, so its dead letter describes only a GiveUp."""
    is_chosen = isinstance(failure, errors.GiveUp)
    return dead_letters.report_of(failure) if failure and is_chosen else dead_letters.Report()


def _raise_refusal(outcomes: list[Stored | Exception]) -> None:
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome
