"""Calls to the members of the cluster behind a proxy."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from pykvd.api.v3.access import GATEWAY
from pykvd.api.v3.decode import decode
from pykvd.client.core import health, retry
from pykvd.client.core.attempts import ATTEMPT_MIN
from pykvd.client.core.pool import Pool
from pykvd.client.inputs.settings import locate
from pykvd.client.services.renewal_attempts import RECONNECT_PAUSE
from pykvd.client.transport import CallError, Metadata
from pykvd.client.wire.asynchronous import AsyncioTransport
from pykvd.client.wire.endpoint import clean
from pykvd.client.wire.limits import SILENT, Times
from pykvd.common import clocks
from pykvd.common.cycles import drop_cancellation
from pykvd.common.etcd import methods
from pykvd.common.logs import get_logger
from pykvd.common.platforms import TIMER_SLACK_S
from pykvd.common.status import CANNOT_CONNECT, DEADLINE, Code, RpcError
from pykvd.common.tasks import Tasks
from pykvd.net.transport.client_connection import DEFAULT_LIMITS
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from pykvd.client.core.steps import Send
    from pykvd.client.transport import AsyncStream
    from pykvd.client.wire.tls import TLS
    from pykvd.net.transport.client_call import Call
    from pykvd.net.transport.limits import ClientLimits

#: The timeout, in seconds, of calls without a deadline.
LONGEST_CALL: Final = 3600.0
#: The metadata that describe the client's connection to the proxy, and so are not forwarded to a
#: member.
_OWN: Final = frozenset({"te", "content-type", "user-agent", "host", GATEWAY})

#: The errors of a member's API begin with this text, which tells them from the errors of a
#: connection.
_FROM_MEMBER: Final = "etcdserver: "
#: The error begins with this text if the endpoint is not a client port, but a peer port for
#: example.
_NO_API: Final = "unknown service etcdserverpb."
#: The methods that never change anything, and so may be sent to several members.
_READS: Final = methods.REPEATABLE | {
    methods.TIMELINE_DELETED,
    methods.TIMELINE_HISTORY,
    methods.TIMELINE_REVISION_AT,
    methods.TIMELINE_TIMES,
    methods.TREE_NAMES,
}

#: The handler of a unary call in the proxy: it takes the request, the deadline and the metadata,
#: and returns the response. Raises RpcError.
Answer = Callable[[bytes, float | None, Metadata], Awaitable[bytes]]

_log = get_logger("proxy")


class Upstream:
    """The proxy's connections to the cluster's members, which are dialled when needed."""

    def __init__(
        self,
        endpoints: Iterable[str],
        tls: TLS | None = None,
        times: Times | None = None,
        limits: ClientLimits = DEFAULT_LIMITS,
    ) -> None:
        """Set up a transport to each endpoint; raises ValueError for an invalid one, or none."""
        self._settings = tls, times, limits
        self._dial_timeout = clocks.in_seconds((times or Times()).dial)
        self._transports = {text: self._transport(text) for text in endpoints}
        self._pool = Pool(self._transports)
        self._probes = Tasks()
        self._reconnected_at = -math.inf
        self._fastest_call = math.inf
        self._reported: set[str] = set()
        """The endpoints whose failure has been logged, but whose recovery has not yet."""

    def __repr__(self) -> str:
        return f"<Upstream {','.join(map(clean, self._transports))}>"

    def __len__(self) -> int:
        return len(self._pool)

    @property
    def round_trip(self) -> float:
        """Seconds that the fastest unary call to a member has taken; 0 before the first reply."""
        return self._fastest_call if self._fastest_call < math.inf else 0.0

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

        A read also goes to the next member after half of its remaining time, unless its response
        is arriving; the first reply counts. A write is never sent twice. Raises RpcError.
        """
        until = deadline if deadline is not None else clocks.monotonic() + LONGEST_CALL
        if len(self._pool) > 1 and _only_reads(path, request):
            return await self._read(path, request, until, metadata)
        failures: list[CallError] = []
        for _ in range(len(self._pool)):
            outcome = await self._attempt(self.pick(metadata), path, request, until, metadata)
            if isinstance(outcome, bytes):
                return outcome
            failures.append(outcome)
            may_repeat = not outcome.sent or path in _READS
            if outcome.code != Code.UNAVAILABLE or not may_repeat:
                raise copy_error(outcome)
        raise _summary(failures)

    async def _read(self, path: str, request: bytes, until: float, metadata: Metadata) -> bytes:
        """Send a read to one member after the other, until one responds. Raises RpcError.

        Each member gets the share of the time that a client gives to one of several endpoints. A
        silent member may only be slow, so its attempt goes on beside the next one. Nobody else is
        asked while its response is arriving, because a second one would share the link with it.
        """
        pending: set[asyncio.Task[bytes | CallError]] = set()
        attempts: dict[asyncio.Task[bytes | CallError], str] = {}
        failures: list[CallError] = []
        calls: list[Call] = []
        is_due = True
        try:
            while True:
                if is_due and len(attempts) < len(self._pool):
                    endpoint = self.pick(metadata, attempts.values())
                    attempt = self._attempt(endpoint, path, request, until, metadata, calls.append)
                    task = asyncio.create_task(attempt)
                    attempts[task] = endpoint
                    pending.add(task)
                if not pending:
                    raise _summary(failures)
                before = {call: len(call.partial) for call in calls}
                share = max((until - clocks.monotonic()) / 2, ATTEMPT_MIN)
                done, pending = await asyncio.wait(
                    pending, timeout=share, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    outcome = task.result()
                    if isinstance(outcome, bytes):
                        return outcome
                    if not retry.blames_member(outcome):
                        raise copy_error(outcome)
                    failures.append(outcome)
                has_time = clocks.monotonic() < until - TIMER_SLACK_S
                is_arriving = any(
                    call.code is None and len(call.partial) > before.get(call, 0) for call in calls
                )
                is_due = has_time and not is_arriving
        finally:
            for task in pending:
                task.cancel()
                task.add_done_callback(drop_cancellation)

    async def _attempt(
        self,
        endpoint: str,
        path: str,
        request: bytes,
        until: float,
        metadata: Metadata,
        on_start: Callable[[Call], object] | None = None,
    ) -> bytes | CallError:
        """Call one member, and record what the outcome says about its health."""
        began = clocks.monotonic()
        self._pool.asked(endpoint, began)
        try:
            reply = await self._transports[endpoint].unary(path, request, until, metadata, on_start)
        except CallError as error:
            if retry.blames_member(error):
                self._pool.failed(endpoint, clocks.monotonic())
            if _finds_no_member(error):
                self._report_failure(endpoint, error)
            return copy_error(error)
        self._fastest_call = min(self._fastest_call, clocks.monotonic() - began)
        self._pool.responded(endpoint, recovered=False)
        # With a single endpoint the proxy sends no health probes, so report the endpoint's recovery
        # here, after a successful call.
        if len(self._pool) == 1:
            self._report_return(endpoint)
        return reply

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
        try:
            return await self._transports[endpoint].stream(path, until, metadata)
        except CallError as error:
            if _finds_no_member(error):
                self._report_failure(endpoint, error)
            raise

    def avoid(self, endpoint: str) -> None:
        """Send calls to other members for a while.

        If all have failed, the endpoint may be a load balancer, so it gets a new connection.
        """
        now = clocks.monotonic()
        self._pool.failed(endpoint, now)
        if self._pool.all_failed and now >= self._reconnected_at + RECONNECT_PAUSE:
            self._reconnected_at = now
            self._transports[endpoint].reconnect()

    def is_sending(self, endpoint: str, since: float) -> bool:
        """Whether a member has sent parts of a large message since that monotonic time.

        Its other responses may then be late. Small messages prove less: a member that is cut off
        from the cluster sends them too.
        """
        return self._transports[endpoint].is_receiving(since)

    def pick(self, metadata: Metadata, tried: Collection[str] = ()) -> str:
        """Choose the next call's member, skipping failed ones until a health probe succeeds.

        The endpoints in `tried` come last.
        """
        now = clocks.monotonic()
        for endpoint in self._pool.to_probe(now) if len(self._pool) > 1 else ():
            self._probes.start(self._probe(endpoint, credentials_of(metadata)))
        return self._pool.pick(now, tried or None)

    async def _probe(self, endpoint: str, token: Metadata) -> None:
        plan = health.probe(self._pool, endpoint, clocks.monotonic, token)
        _, path, request, until, metadata = cast("Send", next(plan))
        began = clocks.monotonic()
        # On a slow link, a new connection alone may take most of a probe's time.
        until += self._dial_timeout
        with suppress(StopIteration):
            try:
                reply = await self._transports[endpoint].unary(path, request, until, metadata)
            except CallError as error:
                # The response may be behind a large message, so leave the verdict to a later probe.
                if error.code == Code.DEADLINE_EXCEEDED and self.is_sending(endpoint, began):
                    return
                if retry.blames_member(error) or _finds_no_member(error):
                    self._report_failure(endpoint, error)
                # An error such as a refused auth token is still a response, so report the member as
                # reachable again.
                else:
                    self._report_return(endpoint)
                plan.throw(error)
            else:
                self._report_return(endpoint)
                plan.send(reply)

    def _report_failure(self, endpoint: str, error: CallError) -> None:
        if endpoint not in self._reported:
            self._reported.add(endpoint)
            reason = SILENT if error.message == DEADLINE else error.message
            _log.warn("a member has failed", endpoint=clean(endpoint), error=reason)

    def _report_return(self, endpoint: str) -> None:
        if endpoint in self._reported:
            self._reported.remove(endpoint)
            _log.info("a member answers again", endpoint=clean(endpoint))

    async def close(self) -> None:
        """End all calls and connections."""
        self._probes.cancel()
        for transport in self._transports.values():
            await transport.close()


def _only_reads(path: str, request: bytes) -> bool:
    """Whether a call changes nothing, so that several members may get it."""
    if path == methods.TXN.path:
        return _has_only_ranges(decode(rpc.TxnRequest, request))
    return path in _READS


def _has_only_ranges(txn: rpc.TxnRequest) -> bool:
    return all(operation.HasField("request_range") for operation in (*txn.success, *txn.failure))


def _finds_no_member(error: CallError) -> bool:
    """Whether an error proves that no member listens at the endpoint, which is worth logging.

    A timeout does not show that, and a client with short deadlines would fill the log.
    """
    if error.code == Code.UNIMPLEMENTED:
        return error.message.startswith(_NO_API)
    return error.code == Code.UNAVAILABLE and error.message.startswith(CANNOT_CONNECT)


def copy_error(error: CallError) -> CallError:
    """Copy an error without its traceback, which would form a reference cycle with our frame."""
    return CallError(error.code, error.message, sent=error.sent)


def most_telling(failures: list[CallError]) -> CallError:
    """Copy the last refusal that a member has sent, or else the last of the errors."""
    refusals = [each for each in failures if each.message.startswith(_FROM_MEMBER)]
    return copy_error((refusals or failures)[-1])


def _summary(failures: list[CallError]) -> RpcError:
    """Choose the error for a call that no member has served, preferring a member's own refusal."""
    last = failures[-1]
    if last.code != Code.UNAVAILABLE:
        return copy_error(last)
    error = most_telling(failures)
    return error if error.message.startswith(_FROM_MEMBER) else unreachable(error.message)


def unreachable(reason: str) -> RpcError:
    """The error for a client that has reached the proxy, when the proxy reaches no member."""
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
