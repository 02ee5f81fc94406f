"""grpcio as a transport of `pykvd.client`; `pykvd.client.transport` has the contract."""

import math
import threading
import time
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

import grpc

from pykvctl.connection.dialing import describe, handshake_failure, is_about_key_usage
from pykvctl.connection.endpoints import Endpoint
from pykvctl.connection.transport import (
    TlsFiles,
    open_channel,
    read_tls_files,
    tls_settings,
    uses_tls,
)
from pykvctl.errors import BadArgumentsError
from pykvctl.options.global_flags import GlobalFlags
from pykvctl.terminal.interrupts import LOOK_UP_S
from pykvd.client.transport import CallError, Metadata
from pykvd.gotext.durations import SECOND
from pykvd.status import Code

if TYPE_CHECKING:
    from pykvctl.connection.tunnel import Tunnel

# The API level spoken; servers may refuse clients that are too old.
API_VERSION = ("client-api-version", "3.6.0")
# Messages that a stream reads before they are asked for.
AHEAD = 8
CLOSE_TIMEOUT_S = 2.0


class GrpcTransport:
    """The way to one endpoint; nothing is dialled before the first call."""

    def __init__(self, endpoint: Endpoint, flags: GlobalFlags, files: TlsFiles) -> None:
        self.address = endpoint.address
        self._endpoint = endpoint
        self._flags = flags
        self._files = files
        self._metadata: Metadata = (API_VERSION,)
        if flags.auth_jwt_token:
            self._metadata += (("token", flags.auth_jwt_token),)
        self._tunnel: Tunnel | None = None
        self._changing = threading.Lock()
        if flags.insecure_skip_tls_verify and uses_tls(endpoint, flags, files):
            self._start_tunnel()
        self._channel = self._open()

    def _start_tunnel(self) -> None:
        from pykvctl.connection.tunnel import Tunnel  # noqa: PLC0415  # slow to import, and seldom used

        flags = self._flags
        self._tunnel = Tunnel(self._endpoint, tls_settings(flags), flags.dial_timeout / SECOND)

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """See `pykvd.client.transport.Transport`."""
        call: grpc.UnaryUnaryMultiCallable[bytes, bytes | None] = self._channel.unary_unary(path)
        left = None if deadline == math.inf else deadline - time.monotonic()
        if left is not None and left <= 0:  # gRPC would still try for a moment
            raise CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded", sent=False)
        try:
            answer = call(request, timeout=left, metadata=self._metadata + metadata)
        except grpc.RpcError as error:
            raise self.failure(error) from None
        except ValueError:
            raise _closed() from None
        if answer is None:
            raise CallError(Code.INTERNAL, "there is no answer")
        return answer

    def stream(self, path: str, deadline: float, metadata: Metadata) -> "GrpcStream":  # noqa: ARG002
        """The same, but a server that cannot be reached fails the first `receive`."""
        try:
            return GrpcStream(self, self._channel.stream_stream(path), self._metadata + metadata)
        except ValueError:
            raise _closed() from None

    def close(self) -> None:
        """End all calls."""
        _close(self._channel)
        if self._tunnel is not None:
            self._tunnel.close()

    def failure(self, error: grpc.RpcError) -> CallError:
        """Convert a failure of gRPC; look for new certificates if the server was not reached."""
        failure = describe(error, self._endpoint)
        if failure.sent:
            return failure
        if self._tunnel and (refusal := self._tunnel.refusal):
            return handshake_failure(refusal)
        with self._changing:
            if not self._tunnel and is_about_key_usage(error):
                self._start_tunnel()
                self._reopen()
            self._renew_files()
        return failure

    def _renew_files(self) -> None:
        """Connect with the certificates that are on disk now: the old ones may have expired."""
        if not self._files.given:
            return
        try:
            files = read_tls_files(self._flags)
        except BadArgumentsError:
            return  # They are being replaced; the next failure looks again.
        if files != self._files:
            self._files = files
            self._reopen()

    def _reopen(self) -> None:
        _close(self._channel)
        self._channel = self._open()

    def _open(self) -> grpc.Channel:
        tunnel = self._tunnel.target if self._tunnel else ""
        return open_channel(self._endpoint, self._flags, self._files, tunnel)


def _close(channel: grpc.Channel) -> None:
    """Close a channel in bounded time: grpcio waits forever for a call that Ctrl-C interrupted."""
    closing = threading.Thread(target=channel.close, name="closing", daemon=True)
    closing.start()
    closing.join(CLOSE_TIMEOUT_S)


def _closed() -> CallError:
    """The failure of a call that begins after its channel was closed."""
    return CallError(Code.CANCELLED, "the channel is closed", sent=False)


class GrpcStream:
    """A stream of any kind. A thread reads its messages, up to `AHEAD` in advance."""

    def __init__(
        self,
        transport: GrpcTransport,
        method: "grpc.StreamStreamMultiCallable[bytes, bytes]",
        metadata: Metadata,
    ) -> None:
        self.address = transport.address
        self._transport = transport
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        self._call = method(iter(self._requests.get, None), metadata=metadata)
        self._wanted: SimpleQueue[bool] = SimpleQueue()
        """An item for each message that may be read; False ends the thread."""
        for _ in range(AHEAD):
            self._wanted.put(True)
        self._inbox: SimpleQueue[bytes | CallError | TimeoutError | None] = SimpleQueue()
        threading.Thread(target=self._read, name="stream", daemon=True).start()

    def send(self, message: bytes, *, last: bool = False) -> None:
        """See `pykvd.client.transport.Stream`."""
        self._requests.put(message)
        if last:
            self._requests.put(None)

    def receive(self, deadline: float | None = None) -> bytes | None:
        """The same."""
        while True:
            left = math.inf if deadline is None else deadline - time.monotonic()
            try:
                message = self._inbox.get(timeout=max(0.0, min(left, LOOK_UP_S)))
            except Empty:
                if left > 0:
                    continue
                raise TimeoutError from None
            if isinstance(message, Exception):
                raise message
            self._wanted.put(True)
            return message

    def interrupt(self) -> None:
        """The same."""
        self._inbox.put(TimeoutError())

    def close(self) -> None:
        """The same."""
        self._call.cancel()
        self._requests.put(None)
        self._wanted.put(False)

    def _read(self) -> None:
        while self._wanted.get():
            try:
                message = next(self._call, None)
            except grpc.RpcError as error:
                self._inbox.put(self._transport.failure(error))
                return
            self._inbox.put(message)
            if message is None:
                return
        self._inbox.put(CallError(Code.CANCELLED, "the stream is closed"))
