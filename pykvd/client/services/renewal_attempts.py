"""Times the attempts to renew a lease, and retries them if a member does not respond.

Times are in seconds. A lease has a few seconds left when it is due, and behind a load balancer each
attempt may meet the same hung member. So attempts follow each other quickly. But the member or the
link may just be slow, so an attempt is not cancelled when the next one begins: whichever gets a
response first renews the lease.

Retries also ask for a new connection, because a gateway or load balancer ties it to one member.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client.core import methods, retry
from pykvd.client.core.failures import needs_login
from pykvd.client.core.steps import Await, Detach, Open, Receive
from pykvd.client.errors import ClientClosed
from pykvd.client.transport import CallError, decode
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.transport import AsyncStream, Metadata, Stream

    #: A callback that gets each renewal's response, and the time at which its request was sent.
    OnResponse = Callable[[rpc.LeaseKeepAliveResponse, float], None]

RENEWALS: Final = 3
"""How often a lease is renewed within its time to live."""
RENEWAL_SHARE: Final = 8
"""An attempt gets an eighth of the time that the lease has left; then the next one begins."""
RENEWAL_MIN: Final = 0.1
"""The timeout of an attempt for a lease that has no time left."""
RENEWAL_MAX: Final = 5.0
PROXY_TICK: Final = 0.6
"""etcd's grpc-proxy passes renewals on twice a second, and drops those whose stream has ended."""
RETRY_LIFETIME: Final = 7.0
"""How long an attempt waits for its responses; servers give up after that time too."""
RECONNECT_PAUSE: Final = 0.5
"""The least time between two new connections: in an election, all clients fail again and again."""


class _Attempt(NamedTuple):
    """Renewals for one stream; `waiting` has the leases without a response."""

    lease_ids: Collection[int]
    waiting: set[int]
    on_response: OnResponse
    metadata: Metadata
    began: float
    deadline: float
    """When the caller goes on to the next attempt."""
    until: float
    """When a response is no longer awaited."""


class RenewalAttempts:
    """Successive attempts to renew leases, each on a stream of its own."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._failures = 0
        """How many attempts in a row a member has failed."""
        self._reconnected_at = -math.inf
        self._streams: dict[int, Stream | AsyncStream] = {}
        """The streams of the attempts that wait, by `id`: a custom stream may have no hash."""
        self._has_ended = False
        self._wake: Signal | None = None
        """Ends the caller's wait for an attempt that runs in the background."""
        self._late_refusal: tuple[Metadata, CallError] | None = None
        """The refusal of a token that came after its attempt's deadline, and that metadata."""

    def timeout(self, left: float, ttl: float, patience: float = math.inf) -> float:
        """How long to wait for an attempt before a retry, if the lease has `left` seconds.

        `patience` is how long the caller waits for all attempts.
        """
        shortest = min(PROXY_TICK, ttl / RENEWALS, max(left, RENEWAL_MIN))
        seconds = min(max(left / RENEWAL_SHARE, shortest), RENEWAL_MAX)
        if self._failures:
            return seconds
        # On a slow link every renewal would be retried, and ask for a new connection. So give the
        # first attempt twice the time of recent renewals, within half of the time that is left.
        # The shortest one counts: a single late response shows a stalled member, not a slow link.
        usual = min(self._engine.renewal_durations.copy(), default=0.0)
        return max(seconds, min(2 * usual, left / 2, patience / 2))

    def end(self) -> None:
        """Cancel all attempts."""
        self._has_ended = True
        if self._wake:
            self._wake.set()
        for stream in list(self._streams.values()):
            stream.close()

    def attempt(
        self,
        endpoint: str,
        metadata: Metadata,
        lease_ids: Collection[int],
        on_response: OnResponse,
        deadline: float,
    ) -> Plan[None]:
        """Send the renewals and wait for all responses; raises CallError or TimeoutError.

        After a TimeoutError `on_response` may still be called, from another thread or task.
        """
        path = methods.KEEP_ALIVE.path
        is_retry = self._failures > 0
        now = self._engine.clock()
        until = max(deadline, now + RETRY_LIFETIME)
        attempt = _Attempt(lease_ids, set(lease_ids), on_response, metadata, now, deadline, until)
        try:
            self._raise_late_refusal(metadata)
            # A retry, and a client's first renewal, may need a dial that outlasts the deadline.
            if is_retry or not self._engine.renewal_durations:
                opening = Open(endpoint, path, until, metadata, self._should_reconnect())
                yield from self._exchange_in_background(opening, attempt)
            # The usual attempt gets no thread or task until it is late.
            else:
                yield from self._exchange(Open(endpoint, path, deadline, metadata), attempt)
        except (CallError, TimeoutError) as failure:
            if isinstance(failure, CallError) and not retry.blames_member(failure):
                self._failures = 0
            # Do not count a retry's failure if an earlier attempt has succeeded meanwhile.
            elif self._failures or not is_retry:
                self._failures += 1
            raise

    def _should_reconnect(self) -> bool:
        """Whether the next retry should open a new connection; if so, note the time.

        Another endpoint is the cheaper remedy, so each endpoint gets an attempt first.
        """
        now = self._engine.clock()
        if self._failures < len(self._engine.pool) or now < self._reconnected_at + RECONNECT_PAUSE:
            return False
        self._reconnected_at = now
        return True

    def _raise_late_refusal(self, metadata: Metadata) -> None:
        """Raise the error if an earlier attempt has learnt that this token is refused."""
        refusal = self._late_refusal
        self._late_refusal = None
        if refusal and refusal[0] == metadata:
            raise refusal[1]

    def _exchange_in_background(self, opening: Open, attempt: _Attempt) -> Plan[None]:
        """Renew in a thread or task, and wait until the attempt's deadline, or until `end`."""
        wake = self._wake = self._engine.signal()
        failures: list[Exception] = []

        def exchange() -> Plan[None]:
            try:
                yield from self._exchange(opening, attempt)
            except Exception as failure:  # noqa: BLE001 - the caller raises it
                # The traceback would form a reference cycle with `failures`.
                failures.append(failure.with_traceback(None))
            finally:
                wake.set()

        if self._has_ended:
            return
        if not (yield Detach(exchange(), expendable=True, is_attempt=True)):
            # No thread can start, so the attempt must end when the next one is due.
            attempt = attempt._replace(until=attempt.deadline)
            yield from self._exchange(opening._replace(deadline=attempt.deadline), attempt)
            return
        yield Await(wake, attempt.deadline)
        if failures:
            raise failures.pop()
        if attempt.waiting and not self._has_ended:
            raise ClientClosed  # only closing cancels the task

    def _exchange(self, opening: Open, attempt: _Attempt) -> Plan[None]:
        """Renew by the deadline of `opening`, and then go on in the background."""
        stream = yield opening
        is_late = False
        try:
            self._streams[id(stream)] = stream
            if self._has_ended:
                return
            sent = self._engine.clock()
            for lease_id in attempt.lease_ids:
                # Do not half-close the stream after the last renewal: etcd's grpc-proxy would end
                # the call without a response.
                stream.send(rpc.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
            try:
                yield from self._receive(stream, attempt, sent, opening.deadline)
            except TimeoutError:
                if opening.deadline < attempt.until:
                    yield Detach(self._receive_late(stream, attempt, sent), expendable=True)
                    is_late = True
                raise
        finally:
            if not is_late:
                self._close(stream)

    def _receive_late(
        self, stream: Stream | AsyncStream, attempt: _Attempt, sent: float
    ) -> Plan[None]:
        try:
            with suppress(CallError):
                yield from self._receive(stream, attempt, sent, attempt.until)
        finally:
            self._close(stream)

    def _receive(
        self, stream: Stream | AsyncStream, attempt: _Attempt, sent: float, deadline: float
    ) -> Plan[None]:
        clock = self._engine.clock
        while attempt.waiting:
            try:
                data = yield Receive(stream, deadline)
            except CallError as failure:
                # Nobody waits for this attempt any more, so the next one must cause the login.
                if needs_login(failure) and clock() >= attempt.deadline:
                    self._late_refusal = attempt.metadata, failure
                raise
            if data is None:
                raise CallError(Code.UNAVAILABLE, "the server ended the stream")
            response = decode(methods.KEEP_ALIVE.response, data)
            if response.ID in attempt.waiting:
                attempt.waiting.remove(response.ID)
                attempt.on_response(response, sent)
        self._failures = 0
        self._engine.renewal_durations.append(clock() - attempt.began)

    def _close(self, stream: Stream | AsyncStream) -> None:
        self._streams.pop(id(stream), None)
        stream.close()
