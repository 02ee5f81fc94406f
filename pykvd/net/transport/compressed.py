"""Calls with compressed responses, because their requests have `grpc-encoding: gzip`.

Since 3.5, etcd responds in the encoding of the request. These calls are always timed, which costs
little beside compressing.
"""

from collections.abc import Callable

from pykvd.net.transport import grpc
from pykvd.net.transport.timed import TimedStreamCall, TimedUnaryCall


class GzipUnaryCall(TimedUnaryCall):
    """A unary call with a compressed reply."""

    __slots__ = ()

    def reply(self, message: bytes) -> None:
        """End the call successfully with one compressed message, unless it has already ended."""
        if not self.done:
            self.done = True
            self.observe()
            self.head.counts.ok += 1
            if self.on_end is not None:
                self.on_end(self, 0, len(message))
            self._send_reply(grpc.GZIP_RESPONSE_BLOCK, *grpc.compress(message))

    def begin_reply(self, size: int, writable: Callable[[], None]) -> None:
        """Begin a reply in parts, which is sent uncompressed because it is too long."""
        self._begin_reply(grpc.GZIP_RESPONSE_BLOCK, size, writable)


class GzipStreamCall(TimedStreamCall):
    """A streaming call that sends compressed messages."""

    __slots__ = ()

    def send_headers(self) -> None:
        """Send the response headers now, announcing gzip."""
        self._send_headers(grpc.GZIP_RESPONSE_BLOCK)

    def send(self, message: bytes) -> None:
        """Compress one message and queue it."""
        super().send_shared(b"".join(grpc.compress(message)))

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Split `framed` into its `count` messages, then compress and queue each."""
        for message in grpc.unframed(framed, count):
            self.send(message)
