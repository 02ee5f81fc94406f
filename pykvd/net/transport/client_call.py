"""A gRPC call on the client's side of an HTTP/2 connection, and the codes that end it."""

from __future__ import annotations

import re
from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.common.status import Code
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.grpc import CONTENT_TYPE, PREFIX_BYTES, unpack_prefix

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

#: Maps RST_STREAM codes to gRPC codes. Any other reset counts as a lost connection (UNAVAILABLE),
#: although gRPC's own mapping has INTERNAL: a reverse proxy sends such resets when it loses the
#: server, or when its timeout is over.
_RESETS: Final = {
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Code.PERMISSION_DENIED,
}
# Maps HTTP statuses to gRPC codes, as doc/http-grpc-status-mapping.md of grpc/grpc specifies.
_HTTP_STATUS: Final = {
    "400": Code.INTERNAL,
    "401": Code.UNAUTHENTICATED,
    "403": Code.PERMISSION_DENIED,
    "404": Code.UNIMPLEMENTED,
    "429": Code.UNAVAILABLE,
    "502": Code.UNAVAILABLE,
    "503": Code.UNAVAILABLE,
    "504": Code.UNAVAILABLE,
}
#: The values of `grpc-status` that gRPC defines.
_CODES: Final = {str(code.value): code.value for code in Code}
#: The error text for a response that ends without a gRPC status. A reverse proxy that loses the
#: server may end the response in this way, as if it were complete.
NO_STATUS: Final = "stream ended without a gRPC status"


def no_listener() -> None:
    """Do nothing; the default of `Call.changed`."""


class Call:
    """The state of a client's gRPC call. It has ended once `code` is set; `text` has any error.

    It is *opened* as soon as the server allows another stream; nothing is sent before. It is
    `accepted` once response headers have arrived. `refused` means that the server did not process
    it. `queued_bytes` wait for windows or the socket: above the high water it is `congested` until
    they are down at the low water. `messages` can still be taken after its end; `partial` is the
    beginning of the next one.

    `changed` is called when a message has arrived, and when the server's action has changed
    `opened`, `accepted`, `congested` or `code`.
    """

    __slots__ = (
        "accepted",
        "changed",
        "code",
        "congested",
        "ended",
        "messages",
        "partial",
        "queue",
        "queued_bytes",
        "receive_window",
        "refused",
        "send_window",
        "stream_id",
        "text",
        "unread_bytes",
    )

    def __init__(self, receive_window: int) -> None:
        self.stream_id = 0
        self.send_window = 0
        self.receive_window = receive_window
        self.queue: deque[bytes | memoryview] = deque()
        self.queued_bytes = 0
        self.congested = self.ended = self.accepted = self.refused = False
        self.messages: deque[bytes] = deque()
        self.partial = bytearray()
        self.unread_bytes = 0
        self.code: int | None = None
        self.text = ""
        self.changed: Callable[[], None] = no_listener

    @property
    def opened(self) -> bool:
        """Whether the call has been given an HTTP/2 stream."""
        return self.stream_id > 0

    @property
    def missing_bytes(self) -> int:
        """How much `partial` lacks to be a message; 0 until its length has arrived."""
        prefix = self.partial[:PREFIX_BYTES]  # a copy, as another thread may be receiving
        if len(prefix) < PREFIX_BYTES:
            return 0
        size: int = unpack_prefix(prefix)[1]
        return PREFIX_BYTES + size - len(self.partial)


def _unquote(text: str) -> str:
    """Decode percent escapes without `urllib.parse`, whose import costs two milliseconds."""
    if "%" not in text:
        return text
    return re.sub(
        "(?:%[0-9A-Fa-f]{2})+",
        lambda escapes: bytes.fromhex(escapes[0].replace("%", "")).decode(errors="replace"),
        text,
    )


def status_of_trailers(headers: Mapping[str, str]) -> tuple[int, str]:
    """Return the gRPC code and text of the trailers, or derive them from the HTTP status."""
    number = headers.get("grpc-status")
    if number is None:
        if (status := headers.get(":status")) is None:
            return Code.UNAVAILABLE, NO_STATUS
        return _HTTP_STATUS.get(status, Code.UNKNOWN), f"no gRPC status; HTTP status {status}"
    text = _unquote(headers.get("grpc-message", ""))
    code = _CODES.get(number)
    if code is None:
        unknown = f"unknown gRPC status {number!r}"
        return Code.UNKNOWN, f"{unknown}: {text}" if text else unknown
    return code, text


def fault_of_headers(headers: Mapping[str, str]) -> tuple[int, str] | None:
    """Return the gRPC code and text for response headers that no gRPC messages can follow.

    Such responses come from web servers and proxies (doc/PROTOCOL-HTTP2.md of grpc/grpc).
    """
    status = headers.get(":status", "200")
    kind = headers.get("content-type", "")
    if status == "200" and (kind == CONTENT_TYPE or _is_grpc(kind)):
        return None
    if headers.get("grpc-status", "0") != "0":
        return status_of_trailers(headers)
    if status != "200":
        return _HTTP_STATUS.get(status, Code.UNKNOWN), f"unexpected HTTP status {status}"
    return Code.UNKNOWN, f"the response is not gRPC: its content-type is {kind!r}"


def _is_grpc(content_type: str) -> bool:
    """Whether a content type is gRPC's, apart from its case, a `+format` and parameters."""
    return re.split("[+;]", content_type)[0].strip().lower() == CONTENT_TYPE


def status_of_reset(number: int) -> int:
    """The code for the error code of a RST_STREAM."""
    return next((code for key, code in _RESETS.items() if key == number), Code.UNAVAILABLE)


def timeout_text(seconds: float) -> str:
    """Format seconds as a `grpc-timeout` header, rounded up to a tenth of a second.

    Servers cache header blocks, so few different values are better than exact ones; the client
    enforces the exact deadline itself.
    """
    return f"{max(1, min(-int(-seconds * 10 // 1), 999_999)) * 100}m"
