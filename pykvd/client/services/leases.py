"""Leases: their calls, and their renewal, without I/O."""

from __future__ import annotations

import math
import sys
from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.attempts import Attempts
from pykvd.client.core.login import Refusals
from pykvd.client.core.steps import REQUIRE_LEADER, Detach, Pause, mapped
from pykvd.client.inputs import arguments
from pykvd.client.runtime import kept_leases
from pykvd.client.runtime.log import logger
from pykvd.client.services.cancellation import UNDO_TIMEOUT, finished
from pykvd.client.services.renewal_attempts import RENEWAL_MAX, RENEWALS, RenewalAttempts
from pykvd.client.transport import CallError
from pykvd.client.values import LeaseInfo
from pykvd.common import platforms
from pykvd.common.status import DEADLINE, Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import Metadata
    from pykvd.common.clocks import Duration

LATE_GRANTS: Final = (0.0, 0.1, 0.4, 1.5, 6.0)
"""Pauses in seconds between attempts to revoke a lease that an abandoned call may still grant."""
ASSUMED_TTL: Final = 10
"""Paces the attempts to renew a lease whose time to live is not known."""
NOT_RENEWED: Final = (
    "the response has only the lease's remaining time: etcd's grpc-proxy responds so if the "
    "members refuse its renewals, as they do while auth is on"
)
REFUSED_RENEWALS: Final = 10
"""How often a refused renewal is tried within the time to live: the permission may come back."""


def grant(
    engine: Engine,
    ttl: Duration,
    lease_id: int,
    timeout: Duration | None,
    on_drawn: Callable[[int], object] = lambda _: None,
) -> Plan[tuple[int, int]]:
    """Grant a lease, and return its id and its time to live in seconds.

    Without a `lease_id`, each attempt draws one, which `on_drawn` gets before it is sent.
    """
    request = rpc.LeaseGrantRequest(
        TTL=arguments.ttl(ttl),
        ID=arguments.integer("id", lease_id, -arguments.INT64_MAX - 1),
    )
    if lease_id:
        made = engine.call(methods.GRANT_ID, request, timeout)
        return mapped(made, lambda made: (made.ID, made.TTL))
    return _grant_new(engine, request, timeout, on_drawn)


def _grant_new(
    engine: Engine,
    request: rpc.LeaseGrantRequest,
    timeout: Duration | None,
    on_drawn: Callable[[int], object],
) -> Plan[tuple[int, int]]:
    """Grant a lease with any id, and revoke the leases of failed attempts.

    Each attempt has an id of its own. So a delayed attempt never recreates a lease under which
    other late writes could succeed.
    """
    doubtful: list[int] = []
    granted: list[int] = []

    def draw() -> None:
        request.ID = new_id()
        on_drawn(request.ID)

    def in_doubt() -> None:
        doubtful.append(request.ID)
        draw()

    draw()
    call = engine.call(methods.GRANT, request, timeout, in_doubt=in_doubt)

    def make() -> Plan[tuple[int, int]]:
        try:
            made = yield from call
        except GeneratorExit:
            raise
        except BaseException:
            yield Detach(_revoke_late(engine, doubtful))
            raise
        if doubtful:
            yield Detach(_revoke_late(engine, doubtful))
        granted.append(made.ID)
        return made.ID, made.TTL

    def revoke_granted(timeout: float) -> Plan[None]:
        for lease_id in granted:
            yield from revoke_once(engine, lease_id, timeout)

    return finished(engine, make(), revoke_granted)


def new_id() -> int:
    """A random id for a lease."""
    return int.from_bytes(platforms.urandom(8)) % arguments.INT64_MAX + 1


def _revoke_late(engine: Engine, lease_ids: list[int]) -> Plan[None]:
    """Keep trying to revoke the leases of failed grants, which a server may still apply."""
    deadline = engine.clock() + UNDO_TIMEOUT
    for seconds in LATE_GRANTS:
        yield Pause(seconds)
        for lease_id in list(lease_ids):
            try:
                yield from revoke_once(engine, lease_id, engine.timeout_until(deadline))
            except errors.LeaseNotFound:
                continue
            lease_ids.remove(lease_id)
        if not lease_ids:
            return


def revoke(engine: Engine, lease_id: int, timeout: Duration | None) -> Plan[None]:
    """End a lease and delete its keys; raises LeaseNotFound.

    If that fails or the caller is cancelled, it is tried further in the background.
    """
    revoked: list[int] = []

    def attempt(timeout: Duration | None) -> Plan[None]:
        if not revoked:
            yield from revoke_once(engine, lease_id, timeout)
            revoked.append(lease_id)

    return finished(engine, attempt(timeout), attempt)


def revoke_once(engine: Engine, lease_id: int, timeout: Duration | None) -> Plan[None]:
    """Revoke a lease; succeeds too if an earlier attempt, whose response was lost, did so."""
    try:
        yield from engine.call(methods.REVOKE, rpc.LeaseRevokeRequest(ID=lease_id), timeout)
    except errors.LeaseNotFound as error:
        if not error.repeated:
            raise


def time_to_live(
    engine: Engine, lease_id: int, timeout: Duration | None, *, keys: bool
) -> Plan[LeaseInfo]:
    """Ask the server for a lease's remaining and granted time, and optionally its keys."""
    request = rpc.LeaseTimeToLiveRequest(ID=lease_id, keys=arguments.flag("keys", keys))
    return mapped(
        engine.call(methods.TIME_TO_LIVE, request, timeout),
        lambda found: LeaseInfo(found.ID, found.TTL, found.grantedTTL, list(found.keys)),
    )


def all_leases(engine: Engine, timeout: Duration | None) -> Plan[list[int]]:
    """The ids of all leases."""
    return mapped(
        engine.call(methods.LEASES, rpc.LeaseLeasesRequest(), timeout),
        lambda found: [lease.ID for lease in found.leases],
    )


def renew_once(
    engine: Engine, lease_id: int, timeout: Duration | None, granted_ttl: int = 0
) -> Plan[int]:
    """Renew a lease, and return its time to live from now on; raises LeaseNotFound.

    If the caller passes the `granted_ttl`, a response that has renewed nothing raises Unavailable.
    """
    renewal = keep_alive(engine, lease_id, timeout)

    def renew() -> Plan[int]:
        response = yield from renewal
        if response.TTL <= 0:
            raise errors.LeaseNotFound
        if granted_ttl > response.TTL:
            # A TTL below the granted one means either that the lease was not renewed, or that its
            # id was granted again with a shorter time to live. Ask the server which.
            found = yield from time_to_live(engine, lease_id, timeout, keys=False)
            if found.granted_ttl > response.TTL:
                raise errors.Unavailable(NOT_RENEWED)
        return response.TTL

    return renew()


def keep_alive(
    engine: Engine, lease_id: int, timeout: Duration | None, ttl: int = ASSUMED_TTL
) -> Plan[rpc.LeaseKeepAliveResponse]:
    """Renew a lease that is due, and return the response; its TTL is 0 if the lease is gone."""
    request = rpc.LeaseKeepAliveRequest(ID=lease_id)
    deadline = engine.deadline(timeout)
    call = Attempts(engine, deadline, methods.KEEP_ALIVE, request, b"")
    attempts = RenewalAttempts(engine)
    expires = engine.clock() + ttl - ttl / RENEWALS
    responses: list[rpc.LeaseKeepAliveResponse] = []

    def on_response(response: rpc.LeaseKeepAliveResponse, _sent: float) -> None:
        responses.append(response)
        attempts.end()  # wakes the caller if it waits for a later attempt

    def attempt(endpoint: str, metadata: Metadata) -> Plan[rpc.LeaseKeepAliveResponse]:
        if responses:
            return responses[0]
        now = engine.clock()
        # Use short timeouts only before the lease's expiry, while a quick retry can still save it.
        # If it is still alive after that, the cluster was unable to expire it, so there is no
        # hurry.
        seconds = RENEWAL_MAX
        if now < expires:
            seconds = attempts.timeout(expires - now, ttl, deadline - now)
        until = min(call.until, now + seconds)
        try:
            yield from attempts.attempt(endpoint, metadata, [lease_id], on_response, until)
        # A failure does not count if the response to an earlier attempt has arrived meanwhile.
        except TimeoutError:
            if not responses:
                raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        except CallError:
            if not responses:
                raise
        return responses[0]

    def renew() -> Plan[rpc.LeaseKeepAliveResponse]:
        try:
            return (yield from call.run(attempt))
        finally:
            attempts.end()

    return engine.as_request(methods.KEEP_ALIVE, renew())


class Renewal:
    """The schedule of one lease that the client renews: when it is due and when it expires.

    Times are in seconds.
    """

    __slots__ = ("batch", "confirmed", "due", "expires", "lease_id", "lost", "on_lost", "ttl")

    def __init__(self, lease_id: int, ttl: int, since: float, on_lost: Callable[[], None]) -> None:
        self.lease_id = lease_id
        self.lost = False
        self.on_lost = on_lost
        self.renewed(ttl, since)
        #: Whether a server has confirmed a renewal. Until then `expires` is an estimate, and the
        #: lease may end earlier.
        self.confirmed = False

    def renewed(self, ttl: int, now: float) -> None:
        """Record a renewal: the lease lives for `ttl` seconds from when it was sent."""
        self.ttl = ttl
        self.confirmed = True
        self.due = now + ttl / RENEWALS
        self.expires = now + ttl
        #: The most leases that may be renewed on one stream together with this one. When the server
        #: refuses a stream, the number is halved to find the lease that causes it; 0 means that
        #: this lease is the cause.
        self.batch = sys.maxsize

    def refused(self, suspects: int, now: float) -> None:
        """Record that a stream renewing `suspects` leases, including this one, was refused."""
        self.batch = suspects // 2
        if not self.batch:
            self.due = min(now + self.ttl / REFUSED_RENEWALS, self.expires)

    def lose(self, reason: str) -> None:
        """Record that the lease has ended."""
        if not self.lost:
            self.lost = True
            self.on_lost()
            logger().warning("lease %x is lost: %s", self.lease_id, reason)


class Keeper:
    """Renews all leases of a client; the renewals that are due share one short-lived stream.

    A renewal that is not permitted ends the stream, and the server does not say which one it was.
    The renewals without a response are then tried in halves, until the refused one is alone.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._renewals: dict[int, Renewal] = {}
        self._failures = 0
        """Consecutive failures."""
        self._refusals = Refusals(engine.login)
        """The refusals of the auth token since the last successful round."""
        self._attempts = RenewalAttempts(engine)
        self.closed = False
        """Whether the client was closed, and so renews nothing any more."""
        kept_leases.keepers[id(self)] = self

    def kept(self) -> list[int]:
        """The ids of the leases that are renewed."""
        return [] if self.closed else list(self._renewals)

    def add(self, lease_id: int, ttl: int, on_lost: Callable[[], None], since: float) -> Renewal:
        """Renew a lease that lives at least `ttl` seconds from `since`.

        `on_lost` is called once if it is found to be gone.
        """
        known = self._renewals.get(lease_id)
        if known and (known.ttl, known.on_lost) == (ttl, on_lost) and known.expires >= since + ttl:
            return known
        renewal = Renewal(lease_id, ttl, since, on_lost)
        # Never treat a newly added lease as expired at once: another client may have renewed it, so
        # leave time for one renewal to find out.
        renewal.expires = max(renewal.expires, self._engine.clock() + ttl / RENEWALS)
        self._renewals[lease_id] = renewal
        return renewal

    def remove(self, lease_id: int) -> None:
        """Stop renewing a lease."""
        self._renewals.pop(lease_id, None)

    def clear(self) -> None:
        """Start afresh without leases, as in a forked child."""
        self._renewals = {}
        self.closed = False

    def renewed_until(self, lease_id: int) -> float:
        """The time until which a renewal guarantees the lease; minus infinity if none does."""
        renewal = self._renewals.get(lease_id)
        return renewal.expires if renewal and renewal.confirmed else -math.inf

    def is_overdue(self, lease_id: int) -> bool:
        """Whether a lease is past its expiry, as after a pause before `renew_due` has run."""
        renewal = self._renewals.get(lease_id)
        return renewal is not None and renewal.expires <= self._engine.clock()

    def wait_seconds(self) -> float | None:
        """Seconds until the next renewal is due; None if there is none."""
        dues = [renewal.due for renewal in list(self._renewals.values())]
        return max(0.0, min(dues) - self._engine.clock()) if dues else None

    def renew_due(self) -> Plan[None]:
        """Renew the leases that are due; failures are retried until a lease expires."""
        now = self._engine.clock()
        due = [renewal for renewal in list(self._renewals.values()) if renewal.due <= now]
        if not due:
            return
        size = max(renewal.batch for renewal in due)
        batch = [renewal for renewal in due if renewal.batch == size][: size or 1]
        metadata: Metadata = ()
        # No other lease can be renewed until this batch of renewals is over. So limit its time by
        # the earliest expiry among all leases, including those that are not due yet.
        waiting = [*batch, *(each for each in list(self._renewals.values()) if each.batch)]
        expires = min(renewal.expires for renewal in waiting)
        try:
            metadata = yield from self._engine.metadata(expires)
            yield from self._renew(batch, metadata, self._engine.clock() + self._timeout(waiting))
        except (CallError, TimeoutError, errors.EtcdError) as failure:
            if isinstance(failure, errors.PermanentlyUnavailable) or (
                isinstance(failure, CallError) and failure.permanent
            ):
                self._lose_all(failure.message)
                return
            refused = isinstance(failure, CallError) and self._refusals.should_retry(
                failure, metadata, expires
            )
            if not refused:
                yield from self._pause(now, expires)
        else:
            self._failures = 0
            self._refusals = Refusals(self._engine.login)
        self._expire(due)

    def _pause(self, began: float, expires: float) -> Plan[None]:
        """Back off after a failed attempt to renew leases, but not beyond a lease's expiry."""
        self._refusals.forget_logins()
        self._failures += 1
        seconds = retry.pause(self._failures, len(self._engine.pool))
        if (seconds := min(began + seconds, expires) - self._engine.clock()) > 0:
            yield Pause(seconds)

    def _timeout(self, renewals: list[Renewal]) -> float:
        """Return the timeout of a renewal attempt that all these leases have to wait for."""
        first = min(renewals, key=lambda renewal: renewal.expires)
        return self._attempts.timeout(first.expires - self._engine.clock(), first.ttl)

    def _renew(self, due: Iterable[Renewal], metadata: Metadata, deadline: float) -> Plan[None]:
        engine = self._engine
        endpoint = yield from engine.pick()
        waiting = {renewal.lease_id: renewal for renewal in due}
        on_response = partial(self._on_response, waiting)
        metadata += REQUIRE_LEADER
        try:
            yield from self._attempts.attempt(endpoint, metadata, [*waiting], on_response, deadline)
        except TimeoutError:
            engine.pool.failed(endpoint, engine.clock())
            raise
        except CallError as failure:
            now = engine.clock()
            if retry.blames_member(failure):
                engine.pool.failed(endpoint, now, absent=failure.absent, cause=failure)
            if failure.code != Code.PERMISSION_DENIED:
                raise
            for renewal in waiting.values():
                renewal.refused(len(waiting), now)
        engine.pool.responded(endpoint)

    def _on_response(
        self, waiting: dict[int, Renewal], response: rpc.LeaseKeepAliveResponse, sent: float
    ) -> None:
        renewal = waiting.pop(response.ID)
        if 0 < response.TTL < renewal.ttl:
            logger().warning("lease %x was not renewed: %s", renewal.lease_id, NOT_RENEWED)
        if response.TTL <= 0:
            if self._renewals.get(renewal.lease_id) is renewal:
                self.remove(renewal.lease_id)
                renewal.lose("it has expired or was revoked")
        # Responses to several attempts may come out of order, so never let a late one shorten a
        # confirmed expiry.
        elif not renewal.confirmed or sent + response.TTL >= renewal.expires:
            renewal.renewed(response.TTL, sent)

    def _lose_all(self, reason: str) -> None:
        for lease_id in list(self._renewals):
            if renewal := self._renewals.pop(lease_id, None):
                renewal.lose(reason)

    def _expire(self, renewals: Iterable[Renewal]) -> None:
        """Mark expired leases as lost, as the servers do."""
        now = self._engine.clock()
        for renewal in renewals:
            if renewal.expires <= now and self._renewals.pop(renewal.lease_id, None) is not None:
                silence = f"no server has renewed it for {renewal.ttl} s"
                renewal.lose(silence if renewal.batch else "the user may not write all of its keys")
