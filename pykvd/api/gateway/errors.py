"""Converts gRPC errors to HTTP status and JSON body, as grpc-gateway does."""

import json
from typing import Final

from pykvd.common.status import Code
from pykvd.net.http.message import JSON, Head, Headers, Response, reason

_HTTP_STATUS: Final = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}
_CODES: Final = {413: Code.RESOURCE_EXHAUSTED, 500: Code.INTERNAL, 503: Code.UNAVAILABLE}


def http_status(code: int) -> int:
    """The HTTP status for a gRPC code."""
    return _HTTP_STATUS.get(Code(code), 500) if code in set(Code) else 500


def error_response(code: int, message: str, *, status: int = 0, extra: Headers = ()) -> Response:
    """Build the HTTP response for a failed unary call.

    `status` overrides the HTTP status that belongs to the code. The text is under both names that
    releases of etcd have used, for clients of either.
    """
    body = _dump({"error": message, "code": code, "message": message})
    headers: Headers = (("Content-Type", JSON), *extra)
    if code == Code.UNAUTHENTICATED:
        # Collapse the message to one line, since a line break would end the header; the body has
        # the unchanged text.
        headers += (("WWW-Authenticate", " ".join(message.split())),)
    return Response(status or http_status(code), headers, body)


def refusal(status: int, message: str, head: Head | None) -> Response:
    """Build the JSON response to an HTTP request that is invalid or cannot be served.

    A body that is too large gets the error of the gateway for a message that is too large.
    """
    code = _CODES.get(status, Code.INVALID_ARGUMENT)
    if status == 413 and head is not None and head.path.startswith("/v3"):
        status = 429
    return error_response(code, message, status=status)


def stream_error(code: int, message: str) -> bytes:
    """Return the last line of a failed stream, with the field names of all etcd releases."""
    status = http_status(code)
    error = {
        "code": code,
        "grpc_code": code,
        "http_code": status,
        "message": message,
        "http_status": reason(status),
    }
    return _dump({"error": error}) + b"\n"


def _dump(value: object) -> bytes:
    """Encode JSON; half a surrogate pair, which a client may send escaped, stays escaped."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text.encode("utf-8", "backslashreplace")
