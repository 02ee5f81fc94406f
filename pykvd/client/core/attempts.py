"""The attempts at one call, without I/O."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

from pykvd.client import errors
from pykvd.client.core import health, retry
from pykvd.client.core.retry import Verdict
from pykvd.client.core.steps import REQUIRE_LEADER, Pause
from pykvd.client.transport import CallError
from pykvd.common.status import Code

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.methods import Method
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import Metadata

ATTEMPT_MIN: Final = 1.0
"""Minimum seconds that each of several endpoints gets to answer a repeatable call."""


class Attempts:
    """The attempts at one call: decides whether, where and until when to try again.

    Among several endpoints a call asks for `hasleader`, so that a cut-off member refuses it. If all
    refuse, as in an election, it waits at the one that has worked last.
    """

    def __init__(
        self,
        engine: Engine,
        deadline: float,
        method: Method[Any, Any],
        request: Message,
        *,
        only: str | None,
        patience: float = math.inf,
        identified: bool = False,
    ) -> None:
        """`patience`: the most seconds that one of several endpoints gets for a repeatable call."""
        self._patience = patience
        self._engine = engine
        self.deadline = deadline
        self._repeatable = method.repeatable or identified
        self._reads = method.repeatable and not method.changes
        self._only = only
        self._path, self._request = method.path, request
        self._needs_leader = self._demands_leader = False
        self._tried: tuple[str, ...] = ()
        """The endpoints that have failed in this round."""
        self._leaderless: tuple[str, ...] = ()
        """Those of them that had no leader."""
        self._failures = 0
        self._reason: errors.EtcdError | None = None
        """The last error other than a timeout."""
        self._logged_in = False
        self._in_doubt = False
        """Whether an attempt may have been carried out although it failed."""
        self._chosen: tuple[str, Metadata] | None = None
        self.until = deadline
        """The deadline of the current attempt."""

    def begin(self) -> Plan[tuple[str, Metadata]]:
        """The endpoint of the next attempt, and metadata to add.

        A call that can be repeated leaves some time for another endpoint, so that one member that
        does not answer costs a part of the time, not all.
        """
        if self._chosen:
            chosen, self._chosen = self._chosen, None
            return chosen
        pool, now = self._engine.pool, self._engine.clock()
        if self._only or len(pool) == 1:
            self._demands_leader = False
            return self._only or pool.pick(now), ()
        if self._repeatable:
            share = max((self.deadline - now) / 2, ATTEMPT_MIN)
            self.until = min(self.deadline, now + share, now + self._patience)
        yield from self._engine.probe(now)
        self._needs_leader = self._demands_leader = health.needs_leader(self._path, self._request)
        if self._leaderless and not pool.has_quick(now, self._tried):
            endpoint = pool.last_to_fail(self._leaderless, self._tried)
            if endpoint in self._leaderless:
                self._demands_leader, self._tried, self._leaderless = False, (), ()
        else:
            if self._tried and set(self._tried).issuperset(pool.endpoints):
                self._tried = ()
            endpoint = pool.pick(now, self._tried)
        pool.asked(endpoint, now)
        return endpoint, REQUIRE_LEADER if self._demands_leader else ()

    def without_identity(self, method: Method[Any, Any], endpoint: str, demand: Metadata) -> None:
        """Begin the same attempt again, for a write to an endpoint that knows no identities."""
        self._repeatable, self._chosen = method.repeatable, (endpoint, demand)
        if not method.repeatable:
            self.until = self.deadline

    def answered(self, endpoint: str) -> None:
        """Record that the attempt has succeeded."""
        self._engine.pool.answered(endpoint, recovered=self._needs_leader)

    def lacked_leader(self, failure: BaseException) -> bool:
        """Whether the attempt was refused because of `hasleader`, and so not carried out."""
        refusal = isinstance(failure, CallError) and failure.message == errors.NoLeader.text
        return refusal and self._demands_leader

    def failed(
        self, endpoint: str, failure: CallError, metadata: Metadata | None = None
    ) -> Plan[None]:
        """Return when to make the next attempt; raises EtcdError if there is none.

        `metadata` is what the failed attempt carried; None if it was a login itself.
        """
        engine, now = self._engine, self._engine.clock()
        if self.lacked_leader(failure):
            engine.pool.failed(endpoint, now, reason=failure.message)
            self._tried += (endpoint,)
            self._leaderless += (endpoint,)
            return
        verdict = retry.judge(
            failure,
            repeatable=self._repeatable,
            has_login=metadata is not None and engine.has_login and not self._logged_in,
            alone=self._only is not None or len(engine.pool) == 1,
        )
        error = retry.translate(failure, repeatable=self._reads)
        error.repeated = self._in_doubt
        self._in_doubt |= retry.may_be_applied(failure)
        if verdict is Verdict.AGAIN or (failure.sent and retry.blames_member(failure)):
            engine.pool.failed(endpoint, now, absent=failure.absent, reason=failure.message)
        elif failure.sent:
            engine.pool.answered(endpoint, recovered=False)
        if verdict is Verdict.RAISE:
            raise error from None
        if verdict is Verdict.LOGIN and metadata is not None:
            self._logged_in = True
            engine.forget_token(metadata)
            return
        if failure.code != Code.DEADLINE_EXCEEDED:
            self._reason = error
        if endpoint not in self._tried:
            self._tried += (endpoint,)
        if engine.pool.absent:
            raise error from None
        self._failures += 1
        left = self.deadline - now
        # The last pauses are shorter, so that a server that starts late is still found.
        seconds = min(retry.pause(self._failures, 1 if self._only else len(engine.pool)), left / 2)
        if left <= retry.PAUSE_MIN:
            yield Pause(max(0.0, left))
            last = self._reason or error
            last.maybe_applied = self._in_doubt and not self._reads
            last.timed_out = True
            raise last from None
        if seconds:
            yield Pause(seconds)
