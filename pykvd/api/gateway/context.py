"""The common part of unary calls and streams of the gateway: metadata, deadline, counts."""

from __future__ import annotations

import asyncio
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from pykvd.common.clocks import monotonic, perf_counter
from pykvd.common.status import DEADLINE, Code, RpcError
from pykvd.net.transport.grpc import decode_binary, parse_timeout

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.api.v3.calls import BaseCall
    from pykvd.net.http import Exchange, Head
    from pykvd.net.transport.statistics import MethodCounters

METADATA_PREFIX: Final = "grpc-metadata-"
SUCCESS_HEADERS: Final = (
    ("Content-Type", "application/json"),
    ("Grpc-Metadata-Content-Type", "application/grpc"),
)


class CallContext:
    """The caller's address and metadata (`transport.Caller`) for a call made over HTTP.

    The call is counted in `counts` like a gRPC call; its duration only with `timed`.
    """

    #: The gateway ignores client certificates, because browsers send them for requests from any
    #: page. etcd's gateway also authenticates by token only.
    common_name = ""
    #: This context has no deadline of its own; its method `follow` sets the deadline from the
    #: Grpc-Timeout header on the call object instead.
    deadline = None

    def __init__(self, exchange: Exchange, counts: MethodCounters, *, timed: bool) -> None:
        self.exchange = exchange
        self.peer = exchange.peer
        self.counts = counts
        counts.started += 1
        self._begun = perf_counter() if timed else None
        self._metadata: Mapping[str, str | bytes] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def metadata(self) -> Mapping[str, str | bytes]:
        """The call's gRPC metadata, from the `Grpc-Metadata-*` and `Authorization` headers."""
        if self._metadata is None:
            self._metadata = request_metadata(self.exchange.head)
        return self._metadata

    def follow(self, call: BaseCall) -> None:
        """Arrange to count the call's end, and to fail it when its `Grpc-Timeout` expires.

        An invalid timeout fails the call at once.
        """
        call.release = self._ended
        timeout = self.exchange.head.headers.get("grpc-timeout")
        if timeout is None:
            return
        try:
            seconds = parse_timeout(timeout)
        except ValueError:
            call.refuse(RpcError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {timeout}"))
            return
        # Use `monotonic`, not `loop.time`: uvloop updates its time only once per loop iteration,
        # and rounds timers to 1 ms.
        call.deadline = monotonic() + seconds
        late = RpcError(Code.DEADLINE_EXCEEDED, DEADLINE)
        self._timer = asyncio.get_running_loop().call_at(call.deadline + 0.001, call.refuse, late)

    def _ended(self, _call: BaseCall, code: int) -> None:
        self.counts.ended(code)
        if self._begun is not None:
            self.counts.seconds.observe(perf_counter() - self._begun)
        if self._timer is not None:
            self._timer.cancel()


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
