"""The encoding of gRPC over HTTP/2 (grpc/grpc doc/PROTOCOL-HTTP2.md).

Message prefix, timeouts, `grpc-message` escaping, metadata, compression, and the response header
blocks. The blocks use static-table names and literals without indexing, so they are the same bytes
for every connection.
"""

import binascii
import zlib
from collections.abc import Iterable, Mapping
from functools import lru_cache
from struct import Struct
from types import MappingProxyType
from typing import Final

from pykvd.common.status import Code, RpcError
from pykvd.net.transport.hpack import Field

PREFIX_BYTES: Final = 5
_PREFIX: Final = Struct(">BL")
unpack_prefix: Final = _PREFIX.unpack_from

CONTENT_TYPE: Final = "application/grpc"
MAX_STATUS_TEXT_BYTES: Final = 4096
"""Longer status texts are cut, so that trailers fit one frame and the client's header limit."""

MAX_COMPRESSED_BYTES: Final = 64 << 10
"""Longer messages are not compressed, which would take the loop more than a millisecond."""

_TIMEOUT_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_MAX_TIMEOUT_DIGITS: Final = 8
_REMEMBERED_TIMEOUTS: Final = 4096
"""Parsed timeouts to cache: calls with the same deadline mostly send one of a few hundred."""
_GZIP_WINDOW_BITS: Final = 16 + zlib.MAX_WBITS
_MAX_GZIP_MEMBERS: Final = 64
"""The most gzip members (concatenated streams) in one message.

Decompressing each member copies the rest of the message, so thousands would block the event loop.
"""
_RESERVED: Final = frozenset({"te", "content-type"})


def frame_message(message: bytes) -> bytes:
    """The message with its five-byte prefix, uncompressed, for `Stream.send_shared`."""
    return _PREFIX.pack(0, len(message)) + message


def unframed(framed: bytes, count: int) -> list[bytes]:
    """Split `count` concatenated gRPC messages, and strip their five-byte prefixes."""
    messages = []
    end = 0
    for _ in range(count):
        start = end + PREFIX_BYTES
        end = start + int.from_bytes(framed[end:start], "big")
        messages.append(framed[start:end])
    return messages


@lru_cache(_REMEMBERED_TIMEOUTS)
def parse_timeout(value: str) -> float:
    """Seconds in a `grpc-timeout` header.

    Raises:
        ValueError: not one to eight digits and a unit.

    """
    digits = value[:-1]
    if not (digits.isdecimal() and digits.isascii() and len(digits) <= _MAX_TIMEOUT_DIGITS):
        raise ValueError(value)
    try:
        return int(digits) * _TIMEOUT_UNITS[value[-1]]
    except KeyError:
        raise ValueError(value) from None


def received_text(value: str) -> str:
    """Convert a header value so that a status text which quotes it has the original bytes."""
    return value.encode("latin-1").decode("utf-8", "surrogateescape")


def encode_status_text(text: str) -> bytes:
    """Encode a status text as the value of the `grpc-message` trailer.

    UTF-8 with everything but printable ASCII percent-encoded, cut to a bounded length.
    """
    if text.isascii() and text.isprintable() and "%" not in text:
        return text[:MAX_STATUS_TEXT_BYTES].encode("ascii")
    out = bytearray()
    for character in text:
        piece = b"".join(
            b"%c" % octet if 0x20 <= octet <= 0x7E and octet != 0x25 else b"%%%02X" % octet
            for octet in _encode_character(character)
        )
        if len(out) + len(piece) > MAX_STATUS_TEXT_BYTES:
            break
        out += piece
    return bytes(out)


def _encode_character(character: str) -> bytes:
    """Encode as UTF-8; bytes that `received_text` could not decode stay the same."""
    try:
        return character.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        return b"?"


def decode_metadata(fields: Iterable[Field]) -> Mapping[str, str | bytes]:
    """Make `Call.metadata` from header fields.

    Raises:
        ValueError: a `-bin` value is not base64.

    """
    metadata: dict[str, str | bytes] = {}
    for name, value, _ in fields:
        if name in metadata or name[0] == ":" or name.startswith("grpc-") or name in _RESERVED:
            continue
        metadata[name] = decode_binary(value) if name.endswith("-bin") else value
    return MappingProxyType(metadata)


def decode_binary(value: str) -> bytes:
    """The first element of a `-bin` value: base64, padded or not.

    Raises:
        ValueError: it is not base64.

    """
    first = value.split(",", 1)[0].strip()
    try:
        return binascii.a2b_base64(first + "=" * (-len(first) % 4), strict_mode=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from None


def message_too_large(size: int, limit: int) -> RpcError:
    """The error for a request above the limit, in grpc-go's words."""
    return RpcError(
        Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})"
    )


def decompress(data: bytes, encoding: str, limit: int) -> bytes:
    """Decompress a request message, up to `limit` bytes.

    Raises:
        RpcError: unknown encoding, corrupt data, or a message above the limit.

    """
    if encoding != "gzip":
        raise RpcError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
    message = b""
    # A gzip stream is a series of members, each compressed by itself (RFC 1952 2.2).
    for _ in range(_MAX_GZIP_MEMBERS):
        inflater = zlib.decompressobj(_GZIP_WINDOW_BITS)
        try:
            message += inflater.decompress(data, limit + 1 - len(message))
        except zlib.error as error:
            raise _not_decompressed(str(error)) from None
        if len(message) > limit:
            raise RpcError(
                Code.RESOURCE_EXHAUSTED,
                f"grpc: received message after decompression larger than max {limit}",
            )
        if not inflater.eof:
            raise _not_decompressed("unexpected EOF")
        data = inflater.unused_data
        if not data:
            return message
    raise _not_decompressed(f"more than {_MAX_GZIP_MEMBERS} gzip members")


def _not_decompressed(reason: str) -> RpcError:
    return RpcError(Code.INTERNAL, f"grpc: failed to decompress the received message: {reason}")


def compress(message: bytes) -> tuple[bytes, bytes]:
    """The prefix and the body of a message on a stream with gzip encoding.

    Empty messages are not compressed, nor those that would block the loop.
    """
    if not 0 < len(message) <= MAX_COMPRESSED_BYTES:
        return _PREFIX.pack(0, len(message)), message
    packed = zlib.compress(message, zlib.Z_BEST_SPEED, _GZIP_WINDOW_BITS)
    return _PREFIX.pack(1, len(packed)), packed


def _encode_integer(value: int, prefix_bits: int) -> bytes:
    """An HPACK integer without the flag bits of its first byte (RFC 7541 5.1)."""
    full = (1 << prefix_bits) - 1
    if value < full:
        return bytes((value,))
    out = bytearray((full,))
    value -= full
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def literal_field(name: bytes, value: bytes) -> bytes:
    """A header field as a literal without indexing and without Huffman coding (RFC 7541 6.2.2)."""
    return b"\x00" + _encode_integer(len(name), 7) + name + _encode_integer(len(value), 7) + value


_STATUS_200: Final = b"\x88"
_CONTENT_TYPE_FIELD: Final = (
    b"\x0f\x10" + _encode_integer(len(CONTENT_TYPE), 7) + CONTENT_TYPE.encode()
)

RESPONSE_BLOCK: Final = _STATUS_200 + _CONTENT_TYPE_FIELD
"""The header block of every response that has a body."""

GZIP_RESPONSE_BLOCK: Final = RESPONSE_BLOCK + literal_field(b"grpc-encoding", b"gzip")
"""The same for responses with compressed messages."""

OK_TRAILER_BLOCK: Final = literal_field(b"grpc-status", b"0")
"""The trailers of every successful call."""


def trailer_block(code: int, text: str) -> bytes:
    """Trailers for this status."""
    if not code and not text:
        return OK_TRAILER_BLOCK
    block = literal_field(b"grpc-status", b"%d" % code)
    if text:
        block += literal_field(b"grpc-message", encode_status_text(text))
    return block


def trailers_only_block(
    code: int, text: str, *, http_status: int = 200, extra: bytes = b""
) -> bytes:
    """The only header block of a response without messages."""
    if http_status == 200:
        status = _STATUS_200
    else:
        status = b"\x08" + _encode_integer(3, 7) + b"%03d" % http_status
    return status + _CONTENT_TYPE_FIELD + trailer_block(code, text) + extra


ACCEPT_ENCODING_FIELD: Final = literal_field(b"grpc-accept-encoding", b"identity,gzip")
"""Sent with the refusal of an unknown request encoding."""
