"""Calls with a measured duration, for `--metrics=extensive`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.clocks import perf_counter
from pykvd.net.transport.calls import UnaryCall
from pykvd.net.transport.stream_calls import StreamCall

if TYPE_CHECKING:
    from pykvd.net.transport.connection import ServerConnection
    from pykvd.net.transport.request import RequestHead


class TimedUnaryCall(UnaryCall):
    """A unary call, timed from its headers to its reply."""

    __slots__ = ("_begun",)

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        self._begun = perf_counter()
        super().__init__(connection, stream_id, head, timeout)

    def observe(self) -> None:
        """Record the call's latency, just before the reply is sent."""
        self.head.counts.seconds.observe(perf_counter() - self._begun)

    def reply(self, message: bytes) -> None:
        """Record the call's duration, then end the call successfully with one message."""
        if not self.done:
            self.observe()
        super().reply(message)

    def end_reply(self) -> None:
        """Record the call's duration, then end a reply that was sent in parts."""
        if not self.done:
            self.observe()
        super().end_reply()

    def _note_end(self, code: int) -> None:
        self.observe()
        super()._note_end(code)


class TimedStreamCall(StreamCall):
    """A streaming call, timed from its headers to its end."""

    __slots__ = ("_begun",)

    def __init__(
        self, connection: ServerConnection, stream_id: int, head: RequestHead, timeout: str | None
    ) -> None:
        self._begun = perf_counter()
        super().__init__(connection, stream_id, head, timeout)

    def _note_end(self, code: int) -> None:
        self.head.counts.seconds.observe(perf_counter() - self._begun)
        super()._note_end(code)
