"""Calls to the members of the cluster behind a proxy."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from pykvd.api.v3.access import GATEWAY
from pykvd.client.core import health, retry
from pykvd.client.core.pool import Pool
from pykvd.client.inputs.settings import locate
from pykvd.client.services.renewal_attempts import RECONNECT_PAUSE
from pykvd.client.transport import CallError, Metadata
from pykvd.client.wire.asynchronous import AsyncioTransport
from pykvd.client.wire.endpoint import clean
from pykvd.common import clocks
from pykvd.common.etcd.methods import REPEATABLE
from pykvd.common.logs import get_logger
from pykvd.common.status import Code, RpcError
from pykvd.common.tasks import Tasks
from pykvd.net.transport.client_connection import DEFAULT_LIMITS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pykvd.client.core.steps import Send
    from pykvd.client.transport import AsyncStream
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS
    from pykvd.net.transport.limits import ClientLimits

#: The timeout, in seconds, of calls without a deadline.
LONGEST_CALL: Final = 3600.0
#: Metadata of a connection, which are not forwarded.
_OWN: Final = frozenset({"te", "content-type", "user-agent", "host", GATEWAY})

#: The texts of the API's errors begin with this; those of connections do not.
_FROM_MEMBER: Final = "etcdserver: "

#: Answers a unary call, given its request, deadline and metadata. Raises RpcError.
Answer = Callable[[bytes, float | None, Metadata], Awaitable[bytes]]

_log = get_logger("proxy")


class Upstream:
    """The members, with connections that are made when they are needed."""

    def __init__(
        self,
        endpoints: Iterable[str],
        tls: TLS | None = None,
        times: Times | None = None,
        limits: ClientLimits = DEFAULT_LIMITS,
    ) -> None:
        """Raise ValueError for an invalid endpoint, and if there is none."""
        self._settings = tls, times, limits
        self._transports = {text: self._transport(text) for text in endpoints}
        self._pool = Pool(self._transports)
        self._probes = Tasks()
        self._reconnected_at = -math.inf

    def __repr__(self) -> str:
        return f"<Upstream {','.join(map(clean, self._transports))}>"

    def __len__(self) -> int:
        return len(self._pool)

    def _transport(self, endpoint: str) -> AsyncioTransport:
        tls, times, limits = self._settings
        return AsyncioTransport(*locate(endpoint, tls), times, limits)

    def replace(self, endpoints: Iterable[str]) -> None:
        """Use these members from now on. Raises ValueError for one that cannot be read.

        Connections to others stay open until their calls end.
        """
        wanted = list(endpoints)
        if not wanted or set(wanted) == set(self._pool.endpoints):
            return
        _log.info("the endpoints of the members have changed", endpoints=wanted)
        for endpoint in wanted:
            if endpoint not in self._transports:
                self._transports[endpoint] = self._transport(endpoint)
        self._pool.replace(wanted)

    async def unary(
        self, path: str, request: bytes, deadline: float | None = None, metadata: Metadata = ()
    ) -> bytes:
        """Call one member, or the next if it cannot be reached, and return the reply.

        Raises RpcError.
        """
        until = deadline if deadline is not None else clocks.monotonic() + LONGEST_CALL
        failure, refusal = "", None
        for _ in range(len(self._pool)):
            endpoint = self.pick(metadata)
            self._pool.asked(endpoint, clocks.monotonic())
            try:
                reply = await self._transports[endpoint].unary(path, request, until, metadata)
            except CallError as error:
                if retry.blames_member(error):
                    self._pool.failed(endpoint, clocks.monotonic())
                again = not error.sent or path in REPEATABLE
                if error.code != Code.UNAVAILABLE or not again:
                    raise
                failure = error.message
                refusal = error if failure.startswith(_FROM_MEMBER) else refusal
            else:
                self._pool.answered(endpoint, recovered=False)
                return reply
        raise refusal or unreachable(failure)

    async def stream(self, path: str, metadata: Metadata = ()) -> AsyncStream:
        """Open a stream to a member that can be reached. Raises RpcError."""
        failure = ""
        for _ in range(len(self._pool)):
            endpoint = self.pick(metadata)
            try:
                return await self.stream_at(endpoint, path, metadata)
            except CallError as error:
                self._pool.failed(endpoint, clocks.monotonic())
                failure = error.message
        raise unreachable(failure)

    async def stream_at(self, endpoint: str, path: str, metadata: Metadata) -> AsyncStream:
        """Open a stream to one member. Raises CallError."""
        until = clocks.monotonic() + LONGEST_CALL
        return await self._transports[endpoint].stream(path, until, metadata)

    def avoid(self, endpoint: str) -> None:
        """Send calls to other members for a while.

        If all have failed, the endpoint may be a load balancer, so it gets a new connection.
        """
        now = clocks.monotonic()
        self._pool.failed(endpoint, now)
        if self._pool.all_failed and now >= self._reconnected_at + RECONNECT_PAUSE:
            self._reconnected_at = now
            self._transports[endpoint].reconnect()

    def pick(self, metadata: Metadata) -> str:
        """The next member; one that has failed gets calls again when a probe has succeeded."""
        now = clocks.monotonic()
        for endpoint in self._pool.to_probe(now) if len(self._pool) > 1 else ():
            self._probes.start(self._probe(endpoint, credentials_of(metadata)))
        return self._pool.pick(now)

    async def _probe(self, endpoint: str, token: Metadata) -> None:
        plan = health.probe(self._pool, endpoint, clocks.monotonic, token)
        _, path, request, until, metadata = cast("Send", next(plan))
        with suppress(StopIteration):
            try:
                plan.send(await self._transports[endpoint].unary(path, request, until, metadata))
            except CallError as error:
                plan.throw(error)

    async def close(self) -> None:
        """End all calls and connections."""
        self._probes.cancel()
        for transport in self._transports.values():
            await transport.close()


def unreachable(reason: str) -> RpcError:
    """The error for a client: the cluster cannot be reached, although the proxy can."""
    text = f"grpc-proxy: no member of the cluster can be reached: {reason}"
    return RpcError(Code.UNAVAILABLE, text)


def credentials_of(metadata: Metadata) -> Metadata:
    """The part of a call's metadata by which a member identifies the caller."""
    return tuple(each for each in metadata if each[0] in {"token", "authorization"})


def metadata_of(metadata: Mapping[str, str | bytes]) -> Metadata:
    """Return the client's metadata to forward.

    They mark the call as forwarded, so that a member never takes the user name from the proxy's
    certificate.
    """
    forwarded = (
        (name, value)
        for name, value in metadata.items()
        if isinstance(value, str) and name not in _OWN and not name.startswith((":", "grpc-"))
    )
    return (*forwarded, (GATEWAY, "application/grpc"))
