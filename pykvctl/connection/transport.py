"""The transport to one endpoint: that of `pykvd.client`, with etcdctl's flags and error texts."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, cast

from pykvctl.connection.dialling import reworded
from pykvctl.errors import CommandError
from pykvd.client.core.failures import kind_of
from pykvd.client.core.steps import Overdue
from pykvd.client.errors import AuthOldRevision, NoSpace
from pykvd.client.inputs.arguments import MAX_SECONDS
from pykvd.client.transport import CallError
from pykvd.client.wire.limits import Times
from pykvd.client.wire.reconnecting import reconnect
from pykvd.common.etcd.methods import PLAIN
from pykvd.common.gotext.durations import SECOND
from pykvd.common.status import CANNOT_CONNECT, Code
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvctl.connection.endpoints import Endpoint
    from pykvctl.options.global_flags import GlobalFlags
    from pykvd.client.transport import Metadata, Stream, Transport
    from pykvd.client.wire.proxy import Router

#: Metadata with the API version of this client; servers may refuse clients that are too old.
API_VERSION = ("client-api-version", "3.6.0")
#: The shortest interval of keepalive probes, in seconds, whatever --keepalive-time says, as in
#: etcd's client. Servers close connections that are probed more often than every five seconds.
KEEPALIVE_MIN_S = 10.0


def uses_tls(endpoint: Endpoint, flags: GlobalFlags) -> bool:
    """Whether to use TLS for an endpoint: its scheme decides, or else any TLS flag enables it."""
    if endpoint.tls is not None:
        return endpoint.tls
    # The socket of a `pykvd.open` directory never has TLS, so the flags are meant for other
    # endpoints. A file of the daemon beside the socket tells it from another one of that name.
    pid_file = os.path.join(os.path.dirname(endpoint.address), "pid")
    if endpoint.is_daemon_socket and os.path.exists(pid_file):
        return False
    files = flags.cacert or flags.cert or flags.key
    return bool(files or flags.insecure_skip_tls_verify or not flags.insecure_transport)


class FlagTransport:
    """A `pykvd.client` transport that applies the global flags and gives etcdctl's error texts.

    A request that fails with "database space exceeded" is stored in `out_of_space`, by its path.
    """

    def __init__(
        self, endpoint: Endpoint, flags: GlobalFlags, router: Router, out_of_space: dict[str, bytes]
    ) -> None:
        self._out_of_space = out_of_space
        self._endpoint = endpoint
        self._limit = flags.max_recv_bytes
        self._metadata: Metadata = (API_VERSION,)
        self._has_fixed_token = bool(flags.auth_jwt_token)
        if flags.auth_jwt_token:
            self._metadata += (("token", flags.auth_jwt_token),)
        self._inner = _transport(endpoint, flags, router)

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Send a unary request and return the serialised response; raises CallError."""
        try:
            reply = self._usable().unary(
                path, request, _finite(deadline), self._metadata + metadata
            )
        except Overdue as overdue:
            late = cast("Stream", overdue.stream)
            raise Overdue(FlagStream(late, self._endpoint, self._limit, self._translate)) from None
        except CallError as failure:
            if kind_of(failure) is NoSpace:
                if path in PLAIN:
                    path, request = PLAIN[path], WriteRequest.FromString(request).request
                self._out_of_space[path] = request
            raise self._translate(failure) from None
        _check_size(reply, self._limit)
        return reply

    def stream(self, path: str, deadline: float, metadata: Metadata) -> FlagStream:
        """Open a stream; raises CallError."""
        try:
            stream = self._usable().stream(path, _finite(deadline), self._metadata + metadata)
        except CallError as failure:
            raise self._translate(failure) from None
        return FlagStream(stream, self._endpoint, self._limit, self._translate)

    def reconnect(self) -> None:
        """Let later calls use a new connection."""
        if not isinstance(self._inner, str):
            reconnect(self._inner)

    def close(self) -> None:
        """Close the connection, which ends all calls on it."""
        if not isinstance(self._inner, str):
            self._inner.close()

    def _translate(self, failure: CallError) -> CallError:
        if self._has_fixed_token and kind_of(failure) is AuthOldRevision:
            failure.permanent = True
        return reworded(failure, self._endpoint)

    def _usable(self) -> Transport:
        if isinstance(self._inner, str):
            text = f"{CANNOT_CONNECT} {self._endpoint.text}: {self._inner}"
            raise CallError(Code.UNAVAILABLE, text, sent=False)
        return self._inner


class FlagStream:
    """A `pykvd.client` stream that enforces --max-recv-bytes and gives etcdctl's error texts."""

    def __init__(
        self,
        stream: Stream,
        endpoint: Endpoint,
        limit: int,
        translate: Callable[[CallError], CallError],
    ) -> None:
        self.endpoint = endpoint
        self._translate = translate
        self._stream = stream
        self._limit = limit
        self.send = stream.send
        self.interrupt = stream.interrupt
        self.close = stream.close

    def receive(self, deadline: float | None = None) -> bytes | None:
        """Return the next message, None at the end; raises CallError or TimeoutError."""
        try:
            message = self._stream.receive(deadline)
        except CallError as failure:
            raise self._translate(failure) from None
        _check_size(message or b"", self._limit)
        return message


def _finite(deadline: float) -> float:
    """Cap an infinite deadline, which locks and sockets do not accept."""
    return min(deadline, time.monotonic() + MAX_SECONDS)


def _check_size(message: bytes, limit: int) -> None:
    if 0 < limit < len(message):
        text = f"grpc: received message larger than max ({len(message)} vs. {limit})"
        raise CallError(Code.RESOURCE_EXHAUSTED, text)


def _transport(endpoint: Endpoint, flags: GlobalFlags, router: Router) -> Transport | str:
    """Return an endpoint's transport, or an error text if its address is invalid.

    With an invalid address each call fails, as in etcdctl.
    """
    try:
        address = endpoint.locate()
    except ValueError as error:
        return str(error)
    tls = None
    if uses_tls(endpoint, flags):
        from pykvctl.connection.tls import tls_settings  # noqa: PLC0415  # slow to import

        tls = tls_settings(flags)
    times = Times(
        dial=flags.dial_timeout / SECOND if flags.dial_timeout > 0 else Times().dial,
        keepalive_interval=max(flags.keepalive_time / SECOND, KEEPALIVE_MIN_S),
        keepalive_timeout=max(flags.keepalive_timeout / SECOND, 0) or Times().keepalive_timeout,
    )
    try:
        return router.transport(address, tls, times)
    except ValueError as error:
        raise CommandError(f"--proxy=always: {error}") from None
