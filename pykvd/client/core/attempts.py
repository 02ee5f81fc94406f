"""The one loop that retries a call, without I/O."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from pykvd.client import errors
from pykvd.client.core import health, retry
from pykvd.client.core.failures import interrupt_behind, kind_of
from pykvd.client.core.login import Refusals
from pykvd.client.core.steps import (
    REQUIRE_LEADER,
    Overdue,
    Pause,
    Receive,
    Send,
    SoftDeadline,
    StillArriving,
)
from pykvd.client.transport import CallError, decode
from pykvd.common.etcd.methods import IDENTIFIED
from pykvd.common.hints import WAIT_FOR_SERVER
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.status import ANSWER_DROPPED, FORGOTTEN, Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from pykvd.client.core.continuity import Epoch
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.methods import Method
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import AsyncStream, Metadata, Stream

T = TypeVar("T")

ATTEMPT_MIN: Final = 1.0
"""Minimum seconds that each of several endpoints gets to respond to a repeatable call."""
POLL_S: Final = 0.01
"""Seconds in which to read what has arrived for an overdue attempt."""


class _OpenAttempt(NamedTuple):
    """An attempt that has used up its share of the time, and may still get a reply."""

    stream: Stream | AsyncStream
    endpoint: str
    epoch: Epoch
    before: int
    """The highest revision that the client had seen when the attempt began."""


class Attempts:
    """The attempts at one call: decides whether, where and until when to try again.

    With several endpoints a call asks for `hasleader`, so that a cut-off member refuses it. If all
    refuse, as in an election, the call waits at the endpoint that has worked last.

    A silent member may only be slow. So an attempt at a read, or at a write with an identity, stays
    open when the next one begins, and its outcome counts if the later attempt gets none.
    """

    def __init__(
        self,
        engine: Engine,
        deadline: float,
        method: Method[Any, Any],
        request: Message,
        data: bytes,
        *,
        only: str | None = None,
        on_doubt: Callable[[], None] | None = None,
    ) -> None:
        """Set up the retry state of one call; `data` is the serialized `request`.

        For `on_doubt` see `in_doubt` of `Engine.call`.
        """
        self._engine = engine
        self.deadline = deadline
        self._method = method
        self._request = request
        self.data = data
        self._only = only
        self._on_doubt = on_doubt
        self._needs_leader = self._demands_leader = False
        self._tried: tuple[str, ...] = ()
        """The endpoints that have failed in this round."""
        self._leaderless: tuple[str, ...] = ()
        """The failed endpoints that had no leader."""
        self._failures = 0
        self._reason: errors.EtcdError | None = None
        """The last error other than a timeout."""
        self._refusals: Refusals | None = None
        """Counts refused tokens; created at the first failure, which most calls never have."""
        self.identified = False
        """Whether the call is a write with an identity, which makes all attempts count as one."""
        self.in_doubt = False
        """Whether an attempt may have been carried out although it failed."""
        self.until = deadline
        """The deadline of the current attempt."""
        self._open: tuple[_OpenAttempt, ...] = ()
        self._late_responder = ""
        """The endpoint of the open attempt whose reply was taken, if any."""

    def run(self, attempt: Callable[[str, Metadata], Plan[T]], *, logs_in: bool = True) -> Plan[T]:
        """Retry `attempt` with an endpoint and metadata until it succeeds; raises EtcdError."""
        engine = self._engine
        logs_in = logs_in and engine.login is not None
        last = None
        try:
            while True:
                token = (yield from engine.metadata(self.deadline, self._only)) if logs_in else ()
                endpoint, demand = yield from self._choose()
                try:
                    result = yield from attempt(endpoint, token + demand)
                except CallError as failure:
                    last = yield from self._failed(endpoint, failure, token if logs_in else None)
                    if last:
                        raise last from None
                else:
                    endpoint = self._late_responder or endpoint
                    engine.pool.responded(endpoint, recovered=self._needs_leader)
                    return result
        except BaseException as error:
            # Break reference cycles: the traceback refers to this frame, and a timeout's context to
            # the task. An interrupt stays the context, so that `lead` does not swallow it.
            if error is last:
                error.__context__ = interrupt_behind(error)
            last = self._reason = None
            if isinstance(error, errors.PermissionDenied):
                self._explain(error)
            if self.identified:
                self._give_up(error)
            raise
        finally:
            for each in self._open:
                each.stream.close()

    def send(self, endpoint: str, metadata: Metadata, envelope: bytes | None = None) -> Plan[Any]:
        """Make one attempt at a unary call, with the request or the `envelope` that wraps it."""
        path = self._method.path if envelope is None else IDENTIFIED[self._method.path]
        epoch = self._engine.seen.epoch
        before = epoch.revision
        until = self.until if self.until == self.deadline else self._soft_until()
        try:
            try:
                reply = yield Send(endpoint, path, envelope or self.data, until, metadata)
            except CallError as failure:
                if isinstance(failure, Overdue):
                    self._open += (_OpenAttempt(failure.stream, endpoint, epoch, before),)
                late = (yield from self._late_reply()) if retry.blames_member(failure) else None
                if late is None:
                    raise
                reply, (_, self._late_responder, epoch, before) = late
            response = decode(self._method.response, reply)
        except BaseException as failure:
            # If the caller was cancelled or interrupted, the request may still reach the server, so
            # record that its outcome is unknown.
            if not isinstance(failure, CallError):
                self._doubt()
            raise
        # Track the response's revision to detect a rollback of the store, unless the caller has
        # named the endpoint for this call: that one may belong to another cluster.
        if not self._only and (header := getattr(response, "header", None)):
            epoch.note(revision := header.revision)
            if revision < before and self._is_linearizable_read():
                self._engine.seen.roll_back(epoch, revision)
        return response

    def _soft_until(self) -> float:
        """The current attempt's deadline, soft if any attempt's reply is as good as another's."""
        only_reads = self._method.repeatable and not self._method.changes
        if not (only_reads or self.identified):
            return self.until
        until = SoftDeadline(self.until)
        until.final = self.deadline
        return until

    def _late_reply(self) -> Plan[tuple[bytes, _OpenAttempt] | None]:
        """The reply to an open attempt, if one is there or arriving; raises a refusal likewise."""
        for each in self._open:
            try:
                reply = yield from self._arriving(each.stream)
            except TimeoutError:
                continue
            except CallError as failure:
                self._open = tuple(other for other in self._open if other is not each)
                each.stream.close()
                if retry.blames_member(failure):
                    continue
                raise
            if reply is not None:
                return reply, each
        return None

    def _arriving(self, stream: Stream | AsyncStream) -> Plan[bytes | None]:
        """Wait for a message only if its pace brings it in time; raises as `Receive` does."""
        clock = self._engine.clock
        message: bytes | None
        with suppress(StillArriving):
            message = yield Receive(stream, clock() + POLL_S)
            return message
        # Keep half of the time for another endpoint, until the first half has shown the pace.
        try:
            message = yield Receive(stream, (clock() + self.deadline) / 2)
        except StillArriving as progress:
            if progress.new_bytes < progress.missing_bytes:
                raise
            message = yield Receive(stream, self.deadline)
        return message

    def _is_linearizable_read(self) -> bool:
        read = self._request
        return isinstance(read, rpc.RangeRequest) and not (read.serializable or read.revision)

    def drop_identity(self) -> None:
        """Send this write without the id that makes retries safe, as the endpoint lacks support."""
        self.identified = False
        if not self._method.repeatable:
            self.until = self.deadline

    def _doubt(self) -> None:
        self.in_doubt = True
        if self._on_doubt and not self.identified:
            self._on_doubt()
            self.data = self._request.SerializeToString()

    def _explain(self, error: errors.PermissionDenied) -> None:
        # Imported late, so that pykvctl starts sooner.
        from pykvd.client.core.denials import denial  # noqa: PLC0415

        operation = self._method.path.rpartition("/")[2]
        error.add_note(denial(operation, self._request, self._engine.user()))

    def _give_up(self, error: BaseException) -> None:
        """Tell the caller that a write may have been applied, unless `error` rules that out."""
        # Imported late, so that pykvctl starts sooner; a `Client` has loaded the module already.
        from pykvd.common.etcd.errors import FINAL_REFUSALS  # noqa: PLC0415

        in_doubt = self.in_doubt
        if isinstance(error, errors.EtcdError):
            if error.message in FINAL_REFUSALS:
                in_doubt = False
            error.maybe_applied = in_doubt
            error.repeated = error.repeated and in_doubt
        if in_doubt and self._on_doubt:
            self._on_doubt()

    def _choose(self) -> Plan[tuple[str, Metadata]]:
        """Return the endpoint of the next attempt, and metadata to add.

        A call that can be retried leaves some time for another endpoint, so that one member that
        does not respond costs a part of the time, not all.
        """
        pool = self._engine.pool
        now = self._engine.clock()
        if self._only or len(pool) == 1:
            self._demands_leader = False
            return self._only or pool.pick(now), ()
        if self._method.repeatable or self.identified:
            share = max((self.deadline - now) / 2, ATTEMPT_MIN)
            self.until = min(self.deadline, now + share)
        yield from self._engine.probe(now)
        self._needs_leader = health.needs_leader(self._method.path, self._request)
        self._demands_leader = self._needs_leader
        if self._leaderless and not pool.has_quick(now, self._tried):
            endpoint = pool.last_to_fail(self._leaderless, self._tried)
            if endpoint in self._leaderless:
                self._demands_leader = False
                self._tried = ()
                self._leaderless = ()
        else:
            if self._tried and set(self._tried).issuperset(pool.endpoints):
                self._tried = ()
            endpoint = pool.pick(now, self._tried)
        pool.asked(endpoint, now)
        return endpoint, REQUIRE_LEADER if self._demands_leader else ()

    def _failed(
        self, endpoint: str, failure: CallError, token: Metadata | None
    ) -> Plan[errors.EtcdError | None]:
        """Handle a failed attempt: wait until the next one is due, or return the call's error.

        `token` is what the failed attempt carried; None if no login can help.
        """
        engine = self._engine
        now = self._engine.clock()
        # A member without a leader has not carried out the call, so try the next endpoint.
        if self._demands_leader and kind_of(failure) is errors.NoLeader:
            engine.pool.failed(endpoint, now, cause=failure)
            self._tried += (endpoint,)
            self._leaderless += (endpoint,)
            return None
        refusals = self._refusals = self._refusals or Refusals(engine.login, self._only)
        if token is not None and refusals.should_retry(failure, token, self.deadline):
            engine.pool.responded(endpoint, recovered=False)
            return None
        retries = retry.should_retry(
            failure,
            repeatable=self._method.repeatable or self.identified,
            alone=self._only is not None or len(engine.pool) == 1,
        )
        reads = self._method.repeatable and not self._method.changes
        error = retry.translate(failure, repeatable=reads)
        error.repeated = self.in_doubt
        if retry.may_be_applied(failure):
            self._doubt()
        if failure.sent and failure.message in (FORGOTTEN, ANSWER_DROPPED):
            # The cluster no longer knows whether it applied this write, or no longer has its
            # response. A retry would fail in the same way, so give up.
            return errors.Unavailable(failure.message)
        if retries or (failure.sent and retry.blames_member(failure)):
            engine.pool.failed(endpoint, now, absent=failure.absent, cause=failure)
        elif failure.sent:
            engine.pool.responded(endpoint, recovered=False)
        if not retries:
            # A permanent failure says nothing about earlier attempts, so set `maybe_applied` from
            # their outcome.
            if failure.permanent:
                error.maybe_applied = self.in_doubt and not reads
            return error
        refusals.forget_logins()
        # Keep the error of an earlier attempt if the deadline has cut this one short: it says more.
        if failure.code != Code.DEADLINE_EXCEEDED and now < self.deadline - TIMER_SLACK_S:
            self._reason = error
        if endpoint not in self._tried:
            self._tried += (endpoint,)
        if engine.pool.absent:
            error.add_note(WAIT_FOR_SERVER)
            return error
        self._failures += 1
        left = self.deadline - now
        # Pause for at most half of the time left, so that attempts continue until the deadline and
        # still find a server that starts late.
        seconds = min(retry.pause(self._failures, 1 if self._only else len(engine.pool)), left / 2)
        if left <= retry.PAUSE_MIN:
            yield Pause(max(0.0, left))
            last = self._reason or error
            last.maybe_applied = self.in_doubt and not reads
            last.timed_out = True
            return last
        if seconds:
            yield Pause(seconds)
        return None
