"""Finds the handlers of requests, and checks content type, method, path, encoding and metadata.

It runs once for each distinct header list; the result is kept in the head (`open`, `target` and
`counts`).
"""

from collections.abc import Mapping

from pykvd.common.status import Code
from pykvd.net.transport import grpc
from pykvd.net.transport.calls import Refusal, UnaryCall
from pykvd.net.transport.compressed import GzipStreamCall, GzipUnaryCall
from pykvd.net.transport.request import OVERDUE, RequestHead
from pykvd.net.transport.service import StreamHandler, UnaryHandler
from pykvd.net.transport.statistics import CLIENT_VERSION, Counters
from pykvd.net.transport.stream_calls import StreamCall
from pykvd.net.transport.timed import TimedStreamCall, TimedUnaryCall

_CallTypes = tuple[type[UnaryCall], type[StreamCall]]
#: The pairs of unary and streaming call classes: for ordinary calls, for calls whose duration is
#: measured, and for gzip requests.
_PLAIN: _CallTypes = UnaryCall, StreamCall
_TIMED: _CallTypes = TimedUnaryCall, TimedStreamCall
_GZIP: _CallTypes = GzipUnaryCall, GzipStreamCall
SUPPORTED_ENCODINGS = frozenset({"", "identity", "gzip"})


class Dispatcher:
    """Routes gRPC requests to their handlers by full path, and refuses invalid requests."""

    def __init__(
        self,
        unary: Mapping[str, UnaryHandler],
        streams: Mapping[str, StreamHandler],
        counters: Counters,
        *,
        timed: bool = False,
        overdue: Mapping[str, tuple[int, str]] | None = None,
    ) -> None:
        """Set up routing to the handlers; `overdue` maps a method to its status on timeout.

        Other methods get `OVERDUE`. A client that gets DEADLINE_EXCEEDED before its own deadline
        may retry the call, as etcd's Go client does. So methods that change something need another
        status.
        """
        self._unary = dict(unary)
        self._streams = dict(streams)
        paths = [*self._unary, *self._streams]
        self._services = {path.rpartition("/")[0] for path in paths}
        self._counters = counters
        self._overdue = overdue or {}
        for path in paths:
            counters.of_method(path)
        self._plain = _TIMED if timed else _PLAIN

    def route(self, head: RequestHead) -> None:
        """Store in `head` the call class and the handler for all requests with these headers."""
        refusal = self._refusal(head)
        if refusal is not None:
            head.open = Refusal
            head.target = refusal
            return
        version = head.metadata.get(CLIENT_VERSION, "")
        head.overdue = self._overdue.get(head.path, OVERDUE)
        head.counts = self._counters.of_method(head.path, str(version) or "unknown")
        unary_call, stream_call = _GZIP if head.encoding == "gzip" else self._plain
        if head.path in self._unary:
            head.open = unary_call
            head.target = self._unary[head.path]
        else:
            head.open = stream_call
            head.target = self._streams[head.path]

    def _refusal(self, head: RequestHead) -> bytes | None:
        """The complete response for a refused request, or None if a handler gets it.

        The texts are those of grpc-go.
        """
        if not is_grpc(head.content_type):
            return _refuse(
                Code.INVALID_ARGUMENT,
                f'invalid gRPC request content-type "{head.content_type}"',
                http_status=415,
            )
        if head.method != "POST":
            return _refuse(
                Code.INTERNAL,
                "http2Server.operateHeaders parsed a :method field: "
                f'"{head.method}" which should be POST',
                http_status=405,
            )
        if head.path not in self._unary and head.path not in self._streams:
            return _refuse(Code.UNIMPLEMENTED, self._unknown(head.path))
        if head.encoding not in SUPPORTED_ENCODINGS:
            return _refuse(
                Code.UNIMPLEMENTED,
                f'grpc: Decompressor is not installed for grpc-encoding "{head.encoding}"',
                extra=grpc.ACCEPT_ENCODING_FIELD,
            )
        try:
            _ = head.metadata
        except ValueError as error:
            return _refuse(Code.INTERNAL, f"malformed binary metadata: {error}", http_status=400)
        return None

    def _unknown(self, path: str) -> str:
        service, slash, method = path.rpartition("/")
        if not slash or not service.startswith("/"):
            return f'malformed method name: "{path}"'
        if service in self._services:
            return f"unknown method {method} for service {service[1:]}"
        return f"unknown service {service[1:]}"


def _refuse(code: int, text: str, *, http_status: int = 200, extra: bytes = b"") -> bytes:
    """Build an error response; a header that `text` quotes keeps its original bytes."""
    text = grpc.received_text(text)
    return grpc.trailers_only_block(code, text, http_status=http_status, extra=extra)


def is_grpc(content_type: str) -> bool:
    """Whether the content type is `application/grpc`, alone or with `+codec` or parameters."""
    base = content_type[: len(grpc.CONTENT_TYPE)]
    rest = content_type[len(grpc.CONTENT_TYPE) :]
    return base.lower() == grpc.CONTENT_TYPE and (not rest or rest[0] in "+;")
