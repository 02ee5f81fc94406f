"""The common part of unary calls and streams of the gateway: metadata, deadline, counts, end."""

from __future__ import annotations

import asyncio
from time import monotonic, perf_counter
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from pykvd.common.status import Code, RpcError
from pykvd.net.transport.grpc import decode_binary, parse_timeout

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.net.http import Exchange, Head
    from pykvd.net.transport.statistics import MethodCounters

METADATA_PREFIX: Final = "grpc-metadata-"
DEADLINE_TEXT: Final = "context deadline exceeded"
SUCCESS_HEADERS: Final = (
    ("Content-Type", "application/json"),
    ("Grpc-Metadata-Content-Type", "application/grpc"),
)


class CallContext:
    """A call that came as an HTTP request.

    It is counted in `counts` like a gRPC call; its duration only with `timed`.
    """

    def __init__(self, exchange: Exchange, counts: MethodCounters, *, timed: bool) -> None:
        self._exchange = exchange
        self._counts = counts
        counts.started += 1
        self._begun = perf_counter() if timed else None
        self._metadata: Mapping[str, str | bytes] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.deadline: float | None = None
        self.done = False
        exchange.on_gone = self.gone

    def start_clock(self) -> None:
        """Set the deadline from the client's `Grpc-Timeout`. Raises RpcError if it is invalid."""
        timeout = self._exchange.head.headers.get("grpc-timeout")
        if timeout is None:
            return
        try:
            seconds = parse_timeout(timeout)
        except ValueError:
            raise RpcError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {timeout}") from None
        # Not `loop.time`: uvloop updates it once per loop iteration, and rounds timers to 1 ms.
        self.deadline = monotonic() + seconds
        self._timer = asyncio.get_running_loop().call_at(self.deadline + 0.001, self._out_of_time)

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """As `transport.Call.metadata`: `Grpc-Metadata-*` headers, and `Authorization`."""
        if self._metadata is None:
            self._metadata = request_metadata(self._exchange.head)
        return self._metadata

    @property
    def peer(self) -> str:
        """As `transport.Call.peer`."""
        return self._exchange.peer

    @property
    def common_name(self) -> str:
        """Always empty: browsers send client certificates for any page, so they log no user in.

        etcd's gateway also authenticates by token only.
        """
        return ""

    def gone(self) -> None:
        """Handle the client's disconnect."""
        if not self.done:
            self.settle(Code.CANCELLED)
            self.abandoned()

    def _out_of_time(self) -> None:
        if not self.done:
            self.expire()
            self.abandoned()

    def settle(self, code: int) -> None:
        """Count the outcome and cancel the deadline."""
        self.done = True
        self._counts.ended(code)
        if self._begun is not None:
            self._counts.seconds.observe(perf_counter() - self._begun)
        if self._timer is not None:
            self._timer.cancel()

    def expire(self) -> None:
        """Answer that the deadline has passed."""
        raise NotImplementedError

    def abandoned(self) -> None:
        """Notify the service that the call has ended without its answer."""
        raise NotImplementedError


def request_metadata(head: Head) -> Mapping[str, str | bytes]:
    """The gRPC metadata in the headers of a request. Raises RpcError for broken base64."""
    metadata: dict[str, str | bytes] = {}
    for header, value in head.headers.items():
        if header == "authorization":
            metadata[header] = value
        elif header.startswith(METADATA_PREFIX):
            name = header[len(METADATA_PREFIX) :]
            try:
                metadata[name] = decode_binary(value) if name.endswith("-bin") else value
            except ValueError as error:
                raise RpcError(
                    Code.INVALID_ARGUMENT, f"invalid binary header {name}: {error}"
                ) from None
    return MappingProxyType(metadata)
