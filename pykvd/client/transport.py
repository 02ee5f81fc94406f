"""The interface between the client and its transports.

Everything above it (requests, retries, watches that resume, locks) knows only these four protocols
and one exception; everything below (sockets and HTTP/2 in `pykvd.client.wire`, or the handlers of a
server in the same process) knows nothing of etcd. `Client` uses `Transport` and `Stream`, and
`AsyncClient` uses `AsyncTransport` and `AsyncStream`.

The contract, the same for all:

- `path` is the method (`/etcdserverpb.KV/Put`), messages are serialised protobuf.
- `deadline` is on the clock of `time.monotonic()`, in seconds; patches of that function do not
  count. `unary` ends by then, whatever happens: with the reply, or with `CallError`
  DEADLINE_EXCEEDED. Opening a stream may take until its deadline to reach the server and does not
  wait for a response. After that a stream lives until it is closed; the deadline of its `receive`
  bounds that one wait only, and the TimeoutError leaves the stream usable.
- `metadata` are pairs of lower-case ASCII names and values (`token`, `hasleader`).
- Failures are `CallError`, and nothing else. Its `sent` is False only if the request certainly was
  not and will not be carried out: the server could not be reached, or reported that it did not
  process the request. The client then retries writes, so in doubt it must be True.
- `receive` ends with the next message, with None when the server has ended the stream with OK, or
  with `CallError`. `interrupt` ends the waiting `receive`, or else the next one, with TimeoutError.
- A `Transport` and its streams may be used by several threads; one at a time receives from a
  stream. `close` of a stream wakes the thread that waits in its `receive` (CANCELLED). Async ones
  belong to one event loop. Closing twice is allowed; what is open when a transport closes ends as
  CANCELLED, and what is started later fails as CANCELLED and not `sent`.

A transport may also have a method `reconnect()`, which does not wait. The next call then dials a
new connection. The old one takes calls until the new one has answered, and stays if the dial fails;
open calls go on. The client calls it when renewals fail, because a load balancer may give a new
connection to another member. An attribute of that name that is not callable is ignored.

A client with a custom transport is `Client(transport=...)` or `AsyncClient(transport=...)`; it
closes the transport when it is closed. Its writes have an identity only if the transport has the
attribute `carries_any_method = True`: they then call `/pykvdpb.Writes/Put` and its siblings. The
attribute of pykvd's own transports does not count for a subclass, a patched `unary`, or a wrapper
that delegates its attributes: these see etcd's paths unless they set it themselves.
"""

from __future__ import annotations

from typing import Protocol, TypeVar

from google.protobuf.message import DecodeError, Message

from pykvd.common.status import DEADLINE, Code, RpcError

M = TypeVar("M", bound=Message)

Metadata = tuple[tuple[str, str], ...]


class CallError(RpcError):
    """A call that ended with another status than OK; `sent` is False if it was not carried out.

    `absent` says that no server listens at the endpoint. `permanent` says that no later attempt
    can succeed, at any endpoint: the client then ends its calls and waits.
    """

    def __init__(
        self,
        code: int,
        message: str,
        *,
        sent: bool = True,
        absent: bool = False,
        permanent: bool = False,
    ) -> None:
        # etcd may report its own timeout with the code UNKNOWN; turn that into DEADLINE_EXCEEDED.
        timed_out = code == Code.UNKNOWN and message == DEADLINE
        super().__init__(Code.DEADLINE_EXCEEDED if timed_out else code, message)
        self.sent = sent
        self.absent = absent
        self.permanent = permanent


def decode(kind: type[M], data: bytes) -> M:
    """Parse a response; raise CallError if it is malformed."""
    try:
        return kind.FromString(data)
    except DecodeError:
        raise CallError(Code.INTERNAL, f"the server sent no valid {kind.__name__}") from None


class Stream(Protocol):
    """A streaming call of any kind, for blocking callers."""

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message, unless the stream has ended; `last` says that none will follow."""

    def receive(self, deadline: float | None = None) -> bytes | None:
        """The next message; None after the last one.

        Raises:
            CallError: the stream ended with another status than OK.
            TimeoutError: no message by the deadline.

        """

    def interrupt(self) -> None:
        """End the `receive` that waits, or the next one, with TimeoutError."""

    def close(self) -> None:
        """Cancel the call."""


class Transport(Protocol):
    """A transport to one server, for blocking callers."""

    def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call and return the reply by the deadline; raises CallError."""

    def stream(self, path: str, deadline: float, metadata: Metadata) -> Stream:
        """Open a stream by the deadline; raises CallError."""

    def close(self) -> None:
        """End all calls and release all resources."""


class AsyncStream(Protocol):
    """A streaming call of any kind, for coroutines."""

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Queue a message, unless the stream has ended; `last` says that none will follow."""

    async def receive(self, deadline: float | None = None) -> bytes | None:
        """Return the next message, or None after the last; raises as `Stream.receive` does."""

    def interrupt(self) -> None:
        """End the `receive` that waits, or the next one, with TimeoutError."""

    def close(self) -> None:
        """Cancel the call."""


class AsyncTransport(Protocol):
    """A transport to one server, for coroutines of one event loop."""

    async def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Make a unary call and return the reply by the deadline; raises CallError."""

    async def stream(self, path: str, deadline: float, metadata: Metadata) -> AsyncStream:
        """Open a stream by the deadline; raises CallError."""

    async def close(self) -> None:
        """End all calls and release all resources."""
