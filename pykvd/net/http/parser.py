"""Parses requests, without I/O. h11 parses each new head and chunked bodies.

Clients that keep their connection send the same head each time, except for the length of the body.
Such a head is looked up by its bytes without that number, as the gRPC side does with header blocks;
h11 would take a tenth of a millisecond.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import h11

from pykvd.common.cycles import drop_traceback
from pykvd.net.http.message import Head, body_too_large, decode_path

if TYPE_CHECKING:
    from pykvd.net.http.limits import HttpLimits

_VERSIONS: Final = frozenset({"1.0", "1.1"})
_LINE_END: Final = b"\r\n"
_END_OF_HEAD: Final = b"\r\n\r\n"
#: The number of parsed request heads to cache, and the size of the longest head that is cached.
#: Together they keep the cache within a few megabytes.
_MAX_KNOWN: Final = 1024
_MAX_KNOWN_BYTES: Final = 2048
#: Matches the beginning of an HTTP request line: a method and a space.
_METHOD: Final = re.compile(rb"[A-Za-z-]+ \S")
_START_BYTES: Final = 64
#: Matches the first line of a protocol other than HTTP: three or more words, the last of which is
#: not an HTTP version.
_FOREIGN: Final = re.compile(rb"[^ \r\n]+ [^\r\n]* (?!HTTP/)[^ \r\n]*\r?\n")
_NO_BODY: Final = -1
#: A body may come in `_FREE_PARTS` chunks of any size. With more chunks, their average size must be
#: at least `_MIN_PART_BYTES`, because each chunk costs parsing time.
_FREE_PARTS: Final = 500
_MIN_PART_BYTES: Final = 512
#: Matches Content-Length, the only header in which the requests of a client usually differ.
_LENGTH: Final = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: ([0-9]{1,10})\r\n")
#: Caches of parsed request heads. `_plain` is for requests without a body, keyed by the head's
#: bytes. `_sized` is for requests with a body, keyed by those bytes without the length.
_plain: dict[bytes, Head] = {}
_sized: dict[bytes, Head] = {}


class BadRequestError(Exception):
    """The input is not a request or too large; the connection must be closed.

    head: the request's own, if it was readable.
    """

    def __init__(self, status: int, message: str, head: Head | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.message = message
        self.head = head


class RequestParser:
    """Parses the bytes of one HTTP/1.1 connection into requests, in order.

    `feed` bytes, then call `next` until it returns None.
    """

    def __init__(self, limits: HttpLimits) -> None:
        self._limits = limits
        self._buffer: bytes | bytearray = b""
        self._h11: h11.Connection | None = None
        self._head: Head | None = None
        self._body: list[bytes] = []
        self._body_bytes = 0
        self._continued = False
        self._start = bytearray()

    @property
    def buffered(self) -> int:
        """The number of received bytes that have not been parsed yet."""
        return len(self._buffer)

    @property
    def held(self) -> int:
        """Bytes in `buffered`, plus the received part of an incomplete request's body."""
        return len(self._buffer) + self._body_bytes

    @property
    def idle(self) -> bool:
        """Whether no part of a next request has been received."""
        return not self._buffer and self._h11 is None

    @property
    def in_body(self) -> bool:
        """Whether the headers of the next request are complete but its body is not."""
        return self._head is not None

    @property
    def speaks_http(self) -> bool:
        """Whether the refused input at least looked like a request line."""
        start = self._start or self._buffer
        looks_so = _METHOD.match(start) is not None and _FOREIGN.match(start) is None
        return self._head is not None or looks_so

    def feed(self, data: bytes) -> None:
        """Add received bytes."""
        if not self._buffer:
            self._buffer = data
        else:
            if isinstance(self._buffer, bytes):
                self._buffer = bytearray(self._buffer)
            self._buffer += data

    def next(self) -> tuple[Head, bytes] | None:
        """The next complete request and its body.

        Raises:
            BadRequestError: the input is invalid; no further request can follow.

        """
        if self._h11 is None:
            # Some clients send a line end behind a body, which a server skips (RFC 9112 2.2).
            if self._buffer and self._buffer[0] in _LINE_END:
                self._buffer = self._buffer.lstrip(_LINE_END)
            if not self._buffer:
                return None
            known = self._known_request()
            if known is not None or self._head is not None:
                return known
            self._h11 = h11.Connection(
                h11.SERVER, max_incomplete_event_size=self._limits.max_head_bytes
            )
            start = bytes(self._buffer[:_MAX_KNOWN_BYTES])
        else:
            start = b""
        try:
            return self._read(self._h11, start)
        except h11.RemoteProtocolError as error:
            # A stack frame of h11 refers to the error, so the traceback is a reference cycle.
            drop_traceback(error)
            if error.error_status_hint == 431:
                raise self._head_too_large() from None
            raise BadRequestError(error.error_status_hint, str(error), self._head) from None

    def take_raw(self, size: int) -> bytes:
        """Remove up to `size` bytes that follow a request which has switched the protocol."""
        data = bytes(self._buffer[:size])
        self._drop(len(data))
        return data

    def take_continue(self) -> bool:
        """Whether the client now waits for `100 Continue`; true at most once per request."""
        if self._continued or self._head is None or not self._head.expects_continue:
            return False
        self._continued = True
        return self._body_bytes == 0

    def _known_request(self) -> tuple[Head, bytes] | None:
        """Return the next request if its headers are in the parse cache and its body is whole.

        While the body is incomplete, the cached head is kept in `_head`.
        """
        buffer = self._buffer
        end = buffer.find(_END_OF_HEAD, 0, _MAX_KNOWN_BYTES) + len(_END_OF_HEAD)
        if end < len(_END_OF_HEAD):
            return None
        data = bytes(buffer[:end])
        length = _LENGTH.search(data)
        if length is None:
            head = _plain.get(data)
            stop = end
        else:
            head = _sized.get(_without(data, length))
            stop = end + int(length[1])
        self._head = head
        if head is None:
            return None
        if stop - end > self._limits.max_body_bytes:
            raise self._too_large(head)
        if len(buffer) < stop:
            return None
        body = bytes(buffer[end:stop])
        self._drop(stop)
        self._head = None
        self._continued = False
        return head, body

    def _drop(self, count: int) -> None:
        """Remove the first bytes of the buffer, without a copy of the rest for each request."""
        if count == len(self._buffer):
            self._buffer = b""
        elif isinstance(self._buffer, bytes):
            self._buffer = bytearray(self._buffer[count:])
        else:
            del self._buffer[:count]

    def _read(self, connection: h11.Connection, start: bytes) -> tuple[Head, bytes] | None:
        """Parse the buffered input with h11; `start` has the first bytes of a new request only."""
        fed, self._buffer = self._buffer, b""
        if fed:
            self._start = (self._start + fed[:_START_BYTES])[:_START_BYTES]
            connection.receive_data(bytes(fed))
        while True:
            match connection.next_event():
                case h11.Request() as event:
                    self._check_size(event)
                    head = self._head = _make_head(event)
                    length = _body_length(event)
                    if (length or 0) > self._limits.max_body_bytes:
                        raise self._too_large(head)
                    _remember(start, head, length)
                case h11.Data(data=data):
                    self._keep(data)
                case h11.EndOfMessage():
                    return self._finish(connection)
                case _:
                    return None

    def _check_size(self, event: h11.Request) -> None:
        """Check the size of the headers: h11 limits only heads that come in several pieces."""
        size = len(event.target) + sum(len(name) + len(value) for name, value in event.headers)
        if size > self._limits.max_head_bytes:
            raise self._head_too_large()

    def _keep(self, data: bytes) -> None:
        self._body.append(bytes(data))
        self._body_bytes += len(data)
        parts = len(self._body)
        if parts > _FREE_PARTS and self._body_bytes < parts * _MIN_PART_BYTES:
            # h11 takes about fifteen microseconds for each chunk, however small, so a flood of tiny
            # chunks would block the event loop.
            raise BadRequestError(400, "the body comes in too small chunks", self._head)
        if self._body_bytes > self._limits.max_body_bytes:
            assert self._head is not None
            raise self._too_large(self._head)

    def _head_too_large(self) -> BadRequestError:
        limit = self._limits.max_head_bytes
        return BadRequestError(431, f"request headers are too large: the limit is {limit} bytes")

    def _too_large(self, head: Head) -> BadRequestError:
        return BadRequestError(413, body_too_large(self._limits.max_body_bytes), head)

    def _finish(self, connection: h11.Connection) -> tuple[Head, bytes]:
        assert self._head is not None
        request = self._head, b"".join(self._body)
        self._buffer = connection.trailing_data[0]
        self._h11 = self._head = None
        self._body = []
        self._body_bytes = 0
        self._continued = False
        return request


def _remember(start: bytes, head: Head, length: int | None) -> None:
    """Cache a parsed request line and headers by their raw bytes, if `start` has them all.

    This is only done if every proxy sees the same end of head and body as this parser: without bare
    line feeds or a chunked body, and with one length that `_LENGTH` finds.
    """
    end = start.find(_END_OF_HEAD) + len(_END_OF_HEAD)
    data = start[:end]
    first = f"{head.method} {head.target} HTTP/{head.version}\r\n".encode("latin-1")
    if (
        end < len(_END_OF_HEAD)
        or not data.startswith(first)
        or data.count(b"\n") != data.count(b"\r\n")
    ):
        return
    found = _LENGTH.search(data)
    lengths = data.lower().count(b"\ncontent-length:")
    if found is not None and lengths == 1 and length == int(found[1]):
        _keep_known(_sized, _without(data, found), head)
    elif found is None and length == _NO_BODY:
        _keep_known(_plain, data, head)


def _keep_known(known: dict[bytes, Head], key: bytes, head: Head) -> None:
    if len(known) >= _MAX_KNOWN:
        known.clear()
    known[key] = head


def _without(data: bytes, length: re.Match[bytes]) -> bytes:
    return data[: length.start(1)] + data[length.end(1) :]


def _body_length(event: h11.Request) -> int | None:
    """The length of the body: -1 if the head has none, None for a chunked body."""
    headers = dict(event.headers)
    if b"transfer-encoding" in headers:
        return None
    return int(headers.get(b"content-length", _NO_BODY))


def _make_head(event: h11.Request) -> Head:
    headers: dict[str, str] = {}
    for raw_name, raw_value in event.headers:
        name = raw_name.decode("latin-1")
        value = raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    if headers.pop("content-length", None) is not None and "transfer-encoding" in headers:
        # Content-Length and Transfer-Encoding can disagree about where the next request begins (RFC
        # 9112 6.3).
        raise BadRequestError(400, "both Content-Length and Transfer-Encoding")
    version = event.http_version.decode("latin-1")
    if version not in _VERSIONS:
        raise BadRequestError(505, f"HTTP/{version} is not supported")
    target = event.target.decode("latin-1")
    path, query = decode_path(target)
    return Head(
        method=event.method.decode("latin-1"),
        target=target,
        path=path,
        query=query,
        headers=headers,
        version=version,
    )
