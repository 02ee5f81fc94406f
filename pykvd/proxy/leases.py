"""The Lease service of a proxy: renewals of many clients share a stream.

Inside a namespace a lease that has a key outside is not listed, renewed or revoked.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import closing
from itertools import compress
from typing import TYPE_CHECKING, Final

from pykvd.api.v3.decode import decode
from pykvd.client.core import retry
from pykvd.client.services.renewal_attempts import RETRY_LIFETIME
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
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.tasks import Tasks
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.namespace import outside
from pykvd.proxy.upstream import metadata_of, unreachable

if TYPE_CHECKING:
    from pykvd.client.core.namespace import Namespace
    from pykvd.client.transport import AsyncStream as Sending
    from pykvd.client.transport import Metadata
    from pykvd.net.transport import AsyncStream
    from pykvd.proxy.upstream import Upstream

#: When leases are listed inside a namespace, the keys of this many leases are looked up at a time.
LOOKUPS_AT_ONCE: Final = 64
#: Seconds that a lease renewal waits for one member before another member is asked too. That is
#: short enough to keep a 2 s lease alive, and to respond before pykvd's client gives up its
#: keep-alive stream.
SILENCE_S: Final = 0.5


class Leases:
    """The proxy's handlers of LeaseKeepAlive, LeaseRevoke, LeaseTimeToLive and LeaseLeases."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        self._upstream = upstream
        self._prefix = namespace.prefix
        self._renewers: dict[Metadata, _Renewer] = {}
        self._streams: Counter[Metadata] = Counter()
        self._tasks = Tasks()

    async def keep_alive(self, stream: AsyncStream) -> None:
        """Serve one client's stream of lease renewals."""
        metadata = metadata_of(stream.metadata)
        checked: set[int] = set()
        self._streams[metadata] += 1
        try:
            async for message in stream:
                lease = decode(rpc.LeaseKeepAliveRequest, message).ID
                if self._prefix and lease not in checked:
                    await self._require_inside_soon(lease, metadata)
                    checked.add(lease)
                await stream.send(await self._renew(lease, metadata))
        finally:
            self._streams[metadata] -= 1
            if not self._streams[metadata]:
                del self._streams[metadata]
                if renewer := self._renewers.pop(metadata, None):
                    renewer.close()

    async def _renew(self, lease: int, metadata: Metadata) -> bytes:
        try:
            return await self._renew_with(self._renewers, lease, metadata)
        except RpcError as error:
            if error.code != Code.PERMISSION_DENIED:
                raise
        # A member's refusal ends the whole shared stream, and may have been about another client's
        # lease. So retry this renewal on a stream of its own.
        alone: dict[Metadata, _Renewer] = {}
        try:
            return await self._renew_with(alone, lease, metadata)
        finally:
            for renewer in alone.values():
                renewer.close()

    async def _renew_with(
        self, renewers: dict[Metadata, _Renewer], lease: int, metadata: Metadata
    ) -> bytes:
        """Renew a lease, and return the first response of any member. Raises RpcError.

        A member that is silent may only be slow, so its response still counts after another member
        was asked.
        """
        pending: set[asyncio.Future[bytes | RpcError]] = set()
        failures = 0
        while True:
            renewer = renewers.get(metadata)
            if renewer is None or not renewer.is_usable:
                renewer = renewers[metadata] = _Renewer(self._upstream, metadata, self._tasks)
            pending.add(renewer.renew(lease))
            done, pending = await asyncio.wait(
                pending, timeout=SILENCE_S, return_when=asyncio.FIRST_COMPLETED
            )
            outcomes = [each.result() for each in done]
            for outcome in outcomes:
                if isinstance(outcome, bytes):
                    return outcome
            for outcome in outcomes:
                assert isinstance(outcome, RpcError)
                failures += 1
                if outcome.code != Code.UNAVAILABLE or failures >= len(self._upstream):
                    raise RpcError(outcome.code, outcome.message)
            renewer.retire_if_silent()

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
        request = rpc.LeaseTimeToLiveRequest(ID=lease, keys=True).SerializeToString()
        answer = await self._upstream.unary(LEASE_TIME_TO_LIVE.path, request, deadline, metadata)
        keys = rpc.LeaseTimeToLiveResponse.FromString(answer).keys
        return all(key.startswith(self._prefix) for key in keys)

    async def _require_inside(self, lease: int, deadline: float | None, metadata: Metadata) -> None:
        if not await self._is_inside(lease, deadline, metadata):
            raise outside(f"lease {lease:x}")

    async def _require_inside_soon(self, lease: int, metadata: Metadata) -> None:
        """Refuse a lease with keys outside the namespace, without waiting long for one member.

        The lease's time runs out meanwhile, so a silent member is soon replaced by another.
        """
        for seconds in (SILENCE_S, 2 * SILENCE_S, 4 * SILENCE_S):
            try:
                return await self._require_inside(lease, clocks.monotonic() + seconds, metadata)
            except RpcError as error:
                if error.code != Code.DEADLINE_EXCEEDED:
                    raise
        return await self._require_inside(lease, None, metadata)

    def close(self) -> None:
        """End all renewal streams to the members."""
        self._tasks.cancel()


class _Renewer:
    """One stream of renewals to a member, shared by the clients that have the same login."""

    def __init__(self, upstream: Upstream, metadata: Metadata, tasks: Tasks) -> None:
        self._upstream = upstream
        self._metadata = metadata
        self._endpoint = upstream.pick(metadata)
        self._loop = asyncio.get_running_loop()
        self._stream: Sending | None = None
        self._waiting: dict[int, asyncio.Future[bytes | RpcError]] = {}
        self._silent_since = 0.0
        """When the member's silence began: its last response, or the next request after it."""
        self._last_chance: asyncio.TimerHandle | None = None
        """Once the stream is retired, this timer closes it if its pending responses do not come."""
        self._failure = unreachable("the stream has ended")
        self._task = tasks.start(self._run())
        self._task.add_done_callback(self._fail_waiting)

    @property
    def is_usable(self) -> bool:
        """Whether the stream takes further renewals, being neither ended nor retired."""
        return not (self._task.done() or self._last_chance)

    def renew(self, lease: int) -> asyncio.Future[bytes | RpcError]:
        """Send a renewal; the future gets the member's response, or the stream's error."""
        outcome = self._waiting.get(lease)
        if outcome is None:
            if not self._waiting:
                self._silent_since = self._loop.time()
            outcome = self._waiting[lease] = self._loop.create_future()
            self._send(lease)
        return outcome

    def retire_if_silent(self) -> None:
        """Stop using this stream for new lease renewals if its member has stopped responding."""
        is_silent = self._loop.time() >= self._silent_since + SILENCE_S - TIMER_SLACK_S
        if self.is_usable and self._waiting and is_silent:
            self._upstream.avoid(self._endpoint)
            self._failure = unreachable(SILENT)
            self._last_chance = self._loop.call_later(RETRY_LIFETIME, self.close)

    def close(self) -> None:
        """End this stream to the member, and fail the renewals that wait on it."""
        self._task.cancel()

    def _send(self, lease: int) -> None:
        if self._stream is not None:
            self._stream.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())

    async def _run(self) -> None:
        path = LEASE_KEEP_ALIVE.path
        try:
            self._stream = await self._upstream.stream_at(self._endpoint, path, self._metadata)
            with closing(self._stream):
                for lease in self._waiting:
                    self._send(lease)
                await self._receive(self._stream)
        except CallError as error:
            if self.is_usable and retry.blames_member(error):
                self._upstream.avoid(self._endpoint)
            refusal = RpcError(error.code, error.message)
            self._failure = refusal if error.sent else unreachable(error.message)

    async def _receive(self, stream: Sending) -> None:
        while self.is_usable or self._waiting:
            if (message := await stream.receive()) is None:
                return
            self._silent_since = self._loop.time()
            lease = rpc.LeaseKeepAliveResponse.FromString(message).ID
            if outcome := self._waiting.pop(lease, None):
                outcome.set_result(message)

    def _fail_waiting(self, _task: object) -> None:
        if self._last_chance:
            self._last_chance.cancel()
        for outcome in self._waiting.values():
            outcome.set_result(self._failure)
