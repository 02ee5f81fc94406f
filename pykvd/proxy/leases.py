"""The Lease service of a proxy: renewals of many clients share a stream.

Inside a namespace a lease that has a key outside is not listed, renewed or revoked.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import ExitStack, closing
from itertools import compress
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.api.v3.decode import decode
from pykvd.client.core import retry
from pykvd.client.transport import CallError
from pykvd.client.wire.limits import SILENT
from pykvd.common import clocks
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.methods import (
    LEASE_KEEP_ALIVE,
    LEASE_LEASES,
    LEASE_REVOKE,
    LEASE_TIME_TO_LIVE,
)
from pykvd.common.tasks import Tasks, shield
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.namespace import outside
from pykvd.proxy.race import STREAM_ENDED, Race
from pykvd.proxy.upstream import metadata_of, unreachable

if TYPE_CHECKING:
    from pykvd.client.core.namespace import Namespace
    from pykvd.client.transport import AsyncStream as Sending
    from pykvd.client.transport import Metadata
    from pykvd.net.transport import AsyncStream
    from pykvd.proxy.upstream import Upstream

#: When leases are listed inside a namespace, the keys of this many leases are looked up at a time.
LOOKUPS_AT_ONCE: Final = 64
#: This many renewals of one client's stream may be under way. One at a time, a client's leases
#: would each take a round trip, and the last would expire before its turn.
RENEWALS_AT_ONCE: Final = 256
#: The same for all streams together, because each renewal under way takes some kilobytes.
ALL_RENEWALS_AT_ONCE: Final = 4096
#: Inside a namespace, this many leases of all clients are checked at a time for their first
#: renewal. More would only queue at the members, which would look like silence and be repeated.
CHECKS_AT_ONCE: Final = 512
#: Seconds by which a renewal may take longer than the last one, before another member is asked too.
#: That is short enough to keep a 2 s lease alive, and to respond before pykvd's client gives up its
#: keep-alive stream.
SILENCE_S: Final = 0.5
#: A response that took more seconds than this counts as that many, so that one long stall does not
#: use up a lease's time at the next.
LONGEST_ROUND_TRIP: Final = 2.0
#: Seconds of silence from all members, besides twice the patience, after which a renewal fails.
#: etcd's client turns to another proxy only after an error.
OUTAGE_S: Final = 2.0
#: Seconds for which the attempts go on after that failure. The members may only be slow, and a
#: client without another proxy returns within a second.
LINGER_S: Final = 2.0

_Outcome = bytes | RpcError


class _RoundTrip:
    """How long the members took for their last response about a lease; at first, for any call."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._seconds: float | None = None
        self._heard_at = 0.0

    def measure(self, sent_at: float) -> None:
        """Record that the response to a request of that time has just arrived."""
        self.note_progress()
        self._seconds = self._heard_at - sent_at

    def note_progress(self) -> None:
        """Record that a response has arrived, or is under way."""
        self._heard_at = clocks.monotonic()

    async def wait(self, renewal: asyncio.Task[_Outcome]) -> bool:
        """Wait for a renewal; False if the members have sent nothing about any lease for too long.

        Responses about other leases count, because in a burst the renewal may only be queued.
        """
        began = clocks.monotonic()
        while not renewal.done():
            until = max(began, self._heard_at) + OUTAGE_S + 2 * self.patience
            if (left := until - clocks.monotonic()) <= 0:
                return False
            await asyncio.wait([renewal], timeout=left)
        return True

    @property
    def patience(self) -> float:
        """Seconds of silence after which another member is asked too."""
        seconds = self._upstream.round_trip if self._seconds is None else self._seconds
        return min(seconds, LONGEST_ROUND_TRIP) + SILENCE_S


class Leases:
    """The proxy's handlers of LeaseKeepAlive, LeaseRevoke, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        self._upstream = upstream
        self._prefix = namespace.prefix
        self._renewers: dict[Metadata, _Renewer] = {}
        self._streams: Counter[Metadata] = Counter()
        self._running_checks: dict[Metadata, dict[int, asyncio.Task[RpcError | None]]] = {}
        self._recently_checked: set[int] = set()
        """The checked leases of streams that have just failed for the members' silence."""
        self._round_trip = _RoundTrip(upstream)
        self._renewals = asyncio.Semaphore(ALL_RENEWALS_AT_ONCE)
        self._checks = asyncio.Semaphore(CHECKS_AT_ONCE)
        self._tasks = Tasks()

    async def keep_alive(self, stream: AsyncStream) -> None:
        """Serve one client's stream of lease renewals."""
        metadata = metadata_of(stream.metadata)
        checked: set[int] = set()
        renewals: asyncio.Queue[asyncio.Task[_Outcome] | None] = asyncio.Queue(RENEWALS_AT_ONCE)
        tasks = Tasks()

        async def start_renewals() -> None:
            async for message in stream:
                await self._renewals.acquire()
                renewal = tasks.start(self._serve(message, metadata, checked))
                renewal.add_done_callback(lambda _: self._renewals.release())
                await renewals.put(renewal)
            await renewals.put(None)

        self._streams[metadata] += 1
        with ExitStack() as cleanup:
            cleanup.callback(self._leave, metadata)
            cleanup.callback(tasks.cancel)
            reading = tasks.start(start_renewals())
            while renewal := await renewals.get():
                if not await self._round_trip.wait(renewal):
                    reading.cancel()
                    self._linger(cleanup.pop_all(), checked)
                    raise unreachable(SILENT)
                await stream.send(_response(renewal.result()))

    def _linger(self, cleanup: ExitStack, checked: set[int]) -> None:
        """Delay a failed stream's `cleanup`, so that its client can return for a late response."""
        # On a link that slow, another lookup would cost the time that the leases have left.
        self._recently_checked |= checked
        cleanup.callback(self._recently_checked.difference_update, checked)
        self._tasks.start(asyncio.sleep(LINGER_S)).add_done_callback(lambda _: cleanup.close())

    def _leave(self, metadata: Metadata) -> None:
        """Count a client's stream as ended; a login's last one ends its renewer and its checks."""
        self._streams[metadata] -= 1
        if not self._streams[metadata]:
            del self._streams[metadata]
            if renewer := self._renewers.pop(metadata, None):
                renewer.close()
            for check in self._running_checks.pop(metadata, {}).values():
                check.cancel()

    async def _serve(self, message: bytes, metadata: Metadata, checked: set[int]) -> _Outcome:
        """Serve one renewal. `checked` has the leases known to be inside the namespace."""
        try:
            lease = decode(rpc.LeaseKeepAliveRequest, message).ID
        except RpcError as error:
            return _for_client(error)
        if self._prefix and lease not in checked:
            is_known = lease in self._recently_checked
            if not is_known and (refusal := await shield(self._shared_check(lease, metadata))):
                return refusal
            checked.add(lease)
        return await self._renew(lease, metadata)

    def _shared_check(self, lease: int, metadata: Metadata) -> asyncio.Task[RpcError | None]:
        """Join or start a check of a lease. On a slow link it outlasts several failed streams."""
        checks = self._running_checks.setdefault(metadata, {})
        if lease not in checks:
            checks[lease] = self._tasks.start(self._check(lease, metadata))
            checks[lease].add_done_callback(lambda _: checks.pop(lease))
        return checks[lease]

    async def _check(self, lease: int, metadata: Metadata) -> RpcError | None:
        """The reason why a lease cannot be renewed inside the namespace, if there is one."""
        try:
            async with self._checks:
                await self._require_inside_soon(lease, metadata)
        except RpcError as error:
            return _for_client(error)
        return None

    async def _renew(self, lease: int, metadata: Metadata) -> _Outcome:
        shared = self._renewers.get(metadata)
        if shared is None or shared.has_ended:
            shared = self._renewers[metadata] = self._renewer(metadata)
        outcome = await shared.renew(lease)
        if isinstance(outcome, bytes) or outcome.code != Code.PERMISSION_DENIED:
            return outcome
        # A member's refusal ends the whole shared stream, and may have been about another client's
        # lease. So retry this renewal on a stream of its own.
        with closing(self._renewer(metadata)) as alone:
            return await alone.renew(lease)

    def _renewer(self, metadata: Metadata) -> _Renewer:
        return _Renewer(self._upstream, metadata, self._round_trip, self._tasks)

    async def revoke(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        """Revoke a lease, unless it has a key outside the proxy's namespace."""
        if self._prefix:
            lease = decode(rpc.LeaseRevokeRequest, payload).ID
            await self._require_inside(lease, deadline, metadata)
        return await self._upstream.unary(LEASE_REVOKE.path, payload, deadline, metadata)

    async def time_to_live(
        self, payload: bytes, deadline: float | None, metadata: Metadata
    ) -> bytes:
        """Return the remaining time of a lease, and its keys inside the namespace."""
        answer = await self._upstream.unary(LEASE_TIME_TO_LIVE.path, payload, deadline, metadata)
        if not (prefix := self._prefix):
            return answer
        response = rpc.LeaseTimeToLiveResponse.FromString(answer)
        response.keys[:] = [key[len(prefix) :] for key in response.keys if key.startswith(prefix)]
        return response.SerializeToString()

    async def leases(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        """List the leases, except those that have a key outside the proxy's namespace."""
        answer = await self._upstream.unary(LEASE_LEASES.path, payload, deadline, metadata)
        if not self._prefix:
            return answer
        listed = rpc.LeaseLeasesResponse.FromString(answer)
        response = rpc.LeaseLeasesResponse(header=listed.header)
        for start in range(0, len(listed.leases), LOOKUPS_AT_ONCE):
            some = listed.leases[start : start + LOOKUPS_AT_ONCE]
            inside = await asyncio.gather(
                *(self._is_inside(each.ID, deadline, metadata) for each in some)
            )
            response.leases.extend(compress(some, inside))
        return response.SerializeToString()

    async def _is_inside(self, lease: int, deadline: float | None, metadata: Metadata) -> bool:
        path = LEASE_TIME_TO_LIVE.path
        return self._are_inside(
            await self._upstream.unary(path, _lookup(lease), deadline, metadata)
        )

    def _are_inside(self, answer: bytes) -> bool:
        """Whether all keys in a LeaseTimeToLive response are inside the namespace."""
        keys = rpc.LeaseTimeToLiveResponse.FromString(answer).keys
        return all(key.startswith(self._prefix) for key in keys)

    async def _require_inside(self, lease: int, deadline: float | None, metadata: Metadata) -> None:
        if not await self._is_inside(lease, deadline, metadata):
            raise outside(f"lease {lease:x}")

    async def _require_inside_soon(self, lease: int, metadata: Metadata) -> None:
        """Refuse a lease with keys outside the namespace, without waiting long for one member.

        The lease's time runs out meanwhile, so another member is asked as soon as for a renewal.
        """
        request = _lookup(lease)
        patience = self._round_trip.patience
        on_progress = self._round_trip.note_progress
        race = Race(self._upstream, LEASE_TIME_TO_LIVE.path, metadata, on_progress=on_progress)
        with closing(race):
            answer = await race.run(lambda stream: stream.send(request, last=True), patience)
        self._round_trip.measure(race.opened_at)
        if not self._are_inside(answer):
            raise outside(f"lease {lease:x}")

    def close(self) -> None:
        """End all renewal streams to the members."""
        self._tasks.cancel()


class _Renewal(NamedTuple):
    """A renewal that waits for a member's response."""

    asked_at: float
    outcome: asyncio.Future[_Outcome]


class _Renewer:
    """A stream of renewals to a member, shared by the clients that have the same login.

    While the member is silent, the renewals also go to others. The first that responds keeps them.
    """

    def __init__(
        self, upstream: Upstream, metadata: Metadata, round_trip: _RoundTrip, tasks: Tasks
    ) -> None:
        self._round_trip = round_trip
        on_progress = round_trip.note_progress
        self._race = Race(upstream, LEASE_KEEP_ALIVE.path, metadata, on_progress=on_progress)
        self._waiting: dict[int, _Renewal] = {}
        self._is_idle = False
        """Whether the stream is being read without a deadline, because no renewal waits."""
        self._failure = unreachable(STREAM_ENDED)
        self._task = tasks.start(self._run())
        self._task.add_done_callback(self._fail_waiting)

    @property
    def has_ended(self) -> bool:
        """Whether the stream takes no further renewals."""
        return self._task.done()

    async def renew(self, lease: int) -> _Outcome:
        """Send a renewal, and return a member's response or the stream's error."""
        if lease not in self._waiting:
            outcome = asyncio.get_running_loop().create_future()
            self._waiting[lease] = _Renewal(clocks.monotonic(), outcome)
            self._race.send(_renewal(lease))
            if self._is_idle:
                self._is_idle = False
                self._race.stream.interrupt()
        # Other clients may wait for the same lease.
        return await shield(self._waiting[lease].outcome)

    def close(self) -> None:
        """End this stream to the member, and fail the renewals that wait on it."""
        self._task.cancel()

    async def _run(self) -> None:
        try:
            with closing(self._race):
                while self._waiting:
                    self._take(await self._race.run(self._send_all, self._round_trip.patience))
                    await self._receive_until_silent()
        except CallError as error:
            self._failure = _for_client(error)

    def _send_all(self, stream: Sending) -> None:
        for lease in self._waiting:
            stream.send(_renewal(lease))

    async def _receive_until_silent(self) -> None:
        """Take responses until one is overdue or the member has failed; raises its refusal."""
        while True:
            self._is_idle = not self._waiting
            was_idle = self._is_idle
            deadline = None if was_idle else clocks.monotonic() + self._round_trip.patience
            try:
                message = await self._race.stream.receive(deadline)
            except TimeoutError:
                if was_idle:
                    continue
                return
            except CallError as error:
                if retry.blames_member(error):
                    return
                raise
            if message is None:
                return
            self._take(message)

    def _take(self, message: bytes) -> None:
        lease = rpc.LeaseKeepAliveResponse.FromString(message).ID
        if renewal := self._waiting.pop(lease, None):
            self._round_trip.measure(max(renewal.asked_at, self._race.opened_at))
            renewal.outcome.set_result(message)

    def _fail_waiting(self, _task: object) -> None:
        for renewal in self._waiting.values():
            renewal.outcome.set_result(self._failure)


def _renewal(lease: int) -> bytes:
    return rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString()


def _lookup(lease: int) -> bytes:
    return rpc.LeaseTimeToLiveRequest(ID=lease, keys=True).SerializeToString()


def _for_client(error: RpcError) -> RpcError:
    """Copy an error without its traceback; one that no member has sent says so."""
    if isinstance(error, CallError) and not error.sent:
        return unreachable(error.message)
    return RpcError(error.code, error.message)


def _response(outcome: _Outcome) -> bytes:
    """Return the response, or raise a copy of the error, which several clients may get."""
    if isinstance(outcome, RpcError):
        raise RpcError(outcome.code, outcome.message)
    return outcome
