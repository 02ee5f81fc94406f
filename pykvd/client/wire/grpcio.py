"""grpcio as a transport for blocking callers; unlike our own it can go through an HTTP proxy."""

import math
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue

import grpc

from pykvd.client.runtime.threads import in_greenlet, under_eventlet
from pykvd.client.transport import CallError, Metadata
from pykvd.client.wire.carrying import ours
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.limits import CLOSED, NO_RESPONSE, Times
from pykvd.client.wire.tls import TLS
from pykvd.common import clocks
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.certificates.pem import read_file
from pykvd.common.etcd.methods import HEALTH_CHECK
from pykvd.common.status import CANNOT_CONNECT, DEADLINE, Code

#: How many messages a stream's reader thread may read ahead of the caller.
AHEAD = 8
CLOSE_TIMEOUT_S = 2.0
#: Seconds that calls get to end on a channel that was replaced; grpcio cannot close a channel when
#: its last call ends.
DRAIN_S = 30.0
#: The longest single wait, in seconds. A signal such as Ctrl-C that arrives just before a thread
#: blocks does not wake it, so the thread wakes this often to handle it.
LONGEST_WAIT_S = 0.5
#: grpcio's error texts begin with one of these if the call never left this process.
_NEVER_SENT = (
    "failed to connect to all addresses",
    "errors resolving ",
    "DNS resolution failed",
    "empty address list",
)
#: grpcio's error texts begin with one of these if the response stream was reset, or ended without a
#: status.
_CUT = ("Stream removed", "Received RST_STREAM")


@ours
class GrpcioTransport:
    """A transport to one endpoint through grpcio; nothing is dialled before the first call.

    `proxy` is the URL of an HTTP proxy; without it grpcio looks at `grpc_proxy`, `https_proxy` and
    `no_proxy`. Raises ValueError for TLS settings that grpcio does not have.
    """

    carries_any_method: bool = True
    """Lets the client give its writes an identity. A subclass or a wrapper must set it again."""

    def __init__(
        self,
        endpoint: Endpoint,
        tls: TLS | None = None,
        times: Times | None = None,
        proxy: str = "",
    ) -> None:
        if tls is not None and (not tls.verify or tls.password is not None):
            raise ValueError("tls: grpcio can neither skip verification nor decrypt a key")
        self._endpoint = endpoint
        self._tls = tls
        times = times or Times()
        self._dial_s = clocks.in_seconds(times.dial)
        self._options = _options(times, tls, proxy)
        self._lock = threading.Lock()
        self._closed = False
        self._files = self._read_files()
        self._channel = self._open()
        self._is_outdated = False
        """Whether the next call tries to replace the channel."""
        self._candidates: set[grpc.Channel] = set()
        """The new channels that have not answered yet."""
        self._draining: dict[grpc.Channel, float] = {}
        """The channels that `reconnect` has replaced, and when."""

    def __repr__(self) -> str:
        return f"<GrpcioTransport {self._endpoint.text}>"

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call and return the reply; see `pykvd.client.transport.Transport`."""
        if self._is_outdated:
            self._replace(deadline)
        left = None if deadline == math.inf else deadline - clocks.monotonic()
        if left is not None and left <= 0:  # grpcio would still try for a moment
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE, sent=False)
        try:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes | None]
            call = self._channel.unary_unary(path)
            response = call(request, timeout=left, metadata=metadata)
        except grpc.RpcError as error:
            raise self._failure(error) from None
        except ValueError:
            raise CallError(Code.CANCELLED, CLOSED, sent=False) from None
        if response is None:
            raise CallError(Code.INTERNAL, "no reply")
        return response

    def stream(self, path: str, deadline: float, metadata: Metadata) -> "GrpcioStream":
        """Open a stream; a server that cannot be reached fails the first `receive`."""
        # In a greenlet, grpcio's streams hang unless its gevent support was set up.
        if in_greenlet() and "grpc.experimental.gevent" not in sys.modules:
            text = "under gevent, grpcio's streams need grpc.experimental.gevent.init_gevent()"
            if under_eventlet():
                text = "under eventlet, grpcio opens no streams"
            # Warn as well as raise: callers that retry take the error for an outage, and would hide
            # it.
            warn_caller(text, may_raise=False)
            raise CallError(Code.UNAVAILABLE, text, sent=False)
        if self._is_outdated:
            self._replace(deadline)
        try:
            return GrpcioStream(self._failure, self._channel.stream_stream(path), metadata)
        except ValueError:
            raise CallError(Code.CANCELLED, CLOSED, sent=False) from None

    def reconnect(self) -> None:
        """Let the next call dial; the old connection serves until the new one has answered.

        Open calls then get at least 30 seconds to end.
        """
        self._is_outdated = True

    def close(self) -> None:
        """End all calls."""
        with self._lock:
            self._closed = True
            for channel in (self._channel, *self._candidates, *self._draining):
                _close(channel)

    def _replace(self, deadline: float) -> None:
        """Open a new channel, and use it from now on if a server answers there."""
        with self._lock:
            self._is_outdated = False
            if self._closed:
                return
            old = self._channel
            new = self._open()
            self._candidates.add(new)
        has_answered = False
        try:
            has_answered = _answers(new, min(self._dial_s, deadline - clocks.monotonic()))
        finally:
            with self._lock:
                self._candidates.remove(new)
                if has_answered and self._channel is old and not self._closed:
                    self._drain(old)
                    self._channel = new
                else:
                    _close(new)

    def _drain(self, old: grpc.Channel) -> None:
        """Set a channel aside for its open calls, and close those that have had their time."""
        now = clocks.monotonic()
        for channel, since in list(self._draining.items()):
            if now > since + DRAIN_S:
                del self._draining[channel]
                _close(channel)
        self._draining[old] = now

    def _failure(self, error: grpc.RpcError) -> CallError:
        assert isinstance(error, grpc.Call)
        code = Code(error.code().value[0])
        details = error.details() or ""
        if code == Code.DEADLINE_EXCEEDED and not details.startswith("etcdserver: "):
            return CallError(code, DEADLINE)
        if code in {Code.INTERNAL, Code.UNKNOWN} and details.startswith(_CUT):
            # A reverse proxy that has lost the server resets the response, so report that as
            # UNAVAILABLE.
            return CallError(Code.UNAVAILABLE, details)
        if not details.startswith(_NEVER_SENT):
            return CallError(code, details)
        self._renew_files()
        text = f"{CANNOT_CONNECT} {self._endpoint.text}: {details.rpartition('last error: ')[2]}"
        return CallError(code, text, sent=False, absent="Connection refused" in details)

    def _renew_files(self) -> None:
        """Connect with the certificates that are on disk now: the old ones may have expired."""
        # Ignore an unreadable certificate file, which is probably being replaced; it is read again
        # at the next failure.
        with self._lock, suppress(OSError):
            files = self._read_files()
            if files != self._files and not self._closed:
                self._files = files
                _close(self._channel)
                self._channel = self._open()

    def _read_files(self) -> list[bytes | None]:
        paths = (self._tls.ca, self._tls.key, self._tls.cert) if self._tls else ()
        return [None if path is None else read_file(path) for path in paths]

    def _open(self) -> grpc.Channel:
        path = self._endpoint.path
        target = f"unix:{path}" if path else f"dns:///{self._endpoint.authority}"
        if self._tls is None:
            return grpc.insecure_channel(target, self._options)
        credentials = grpc.ssl_channel_credentials(*self._files)
        return grpc.secure_channel(target, credentials, self._options)


def _options(times: Times, tls: TLS | None, proxy: str) -> list[tuple[str, int | str]]:
    options: list[tuple[str, int | str]] = [
        ("grpc.max_send_message_length", -1),
        ("grpc.max_receive_message_length", -1),
        ("grpc.keepalive_time_ms", _ms(times.keepalive_interval)),
        ("grpc.keepalive_timeout_ms", _ms(times.keepalive_timeout)),
        # grpcio has no TCP keep-alive. Without the next two options it pings a quiet watch only
        # twice, and waits a minute for the response.
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.ping_timeout_ms", _ms(times.keepalive_timeout)),
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 2000),
        # Despite its name, this option is the timeout of connecting.
        ("grpc.min_reconnect_backoff_ms", _ms(times.dial)),
        # Without a local pool, a forked child would use its parent's connection.
        ("grpc.use_local_subchannel_pool", 1),
    ]
    if proxy:
        options.append(("grpc.http_proxy", proxy))
    if tls is not None and tls.server_name:
        options.append(("grpc.ssl_target_name_override", tls.server_name))
    return options


def _ms(duration: clocks.Duration) -> int:
    return int(min(max(clocks.in_seconds(duration) * 1000, 1), 2**31 - 1))


def _answers(channel: grpc.Channel, seconds: float) -> bool:
    """Whether a server responds on the channel in that time; a refusal is a response too."""
    try:
        check: grpc.UnaryUnaryMultiCallable[bytes, bytes | None] = channel.unary_unary(HEALTH_CHECK)
        check(b"", timeout=seconds)
    except grpc.RpcError as error:
        return isinstance(error, grpc.Call) and error.code().value[0] not in NO_RESPONSE
    except ValueError:  # the transport was closed
        return False
    return True


def _close(channel: grpc.Channel) -> None:
    """Close a channel in bounded time: grpcio waits forever for a call that Ctrl-C interrupted."""
    closing = threading.Thread(target=channel.close, name="closing", daemon=True)
    closing.start()
    closing.join(CLOSE_TIMEOUT_S)


class GrpcioStream:
    """A stream of any kind. A thread reads its messages, up to `AHEAD` in advance."""

    def __init__(
        self,
        failure: Callable[[grpc.RpcError], CallError],
        method: "grpc.StreamStreamMultiCallable[bytes, bytes]",
        metadata: Metadata,
    ) -> None:
        self._failure = failure
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        self._call = method(iter(self._requests.get, None), metadata=metadata)
        self._wanted: SimpleQueue[bool] = SimpleQueue()
        """An item for each message that may be read; False ends the thread."""
        for _ in range(AHEAD):
            self._wanted.put(True)
        self._inbox: SimpleQueue[bytes | CallError | TimeoutError | None] = SimpleQueue()
        threading.Thread(target=self._read, name="stream", daemon=True).start()

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message; `last` ends the sending side of the stream."""
        self._requests.put(message)
        if last:
            self._requests.put(None)

    def receive(self, deadline: float | None = None) -> bytes | None:
        """Return the next message, or None at the end; raises CallError or TimeoutError."""
        while True:
            left = math.inf if deadline is None else deadline - clocks.monotonic()
            try:
                message = self._inbox.get(timeout=max(0.0, min(left, LONGEST_WAIT_S)))
            except Empty:
                if left > 0:
                    continue
                raise TimeoutError from None
            if isinstance(message, Exception):
                raise message
            self._wanted.put(True)
            return message

    def interrupt(self) -> None:
        """End the `receive` that waits, or the next one, with TimeoutError."""
        self._inbox.put(TimeoutError())

    def close(self) -> None:
        """Cancel the call and end the thread that reads it."""
        self._call.cancel()
        self._requests.put(None)
        self._wanted.put(False)

    def _read(self) -> None:
        while self._wanted.get():
            try:
                message = next(self._call, None)
            except grpc.RpcError as error:
                self._inbox.put(self._failure(error))
                return
            self._inbox.put(message)
            if message is None:
                return
        self._inbox.put(CallError(Code.CANCELLED, "the stream is closed"))
