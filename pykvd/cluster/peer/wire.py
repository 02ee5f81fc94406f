"""The encoding of the peer service's streams and calls. All integers are big-endian.

Raft messages: a gRPC message of `Stream` is a batch, each raft message preceded by its length
(4 bytes); the messages themselves are `pykvd.raft.codec`'s.

Forwarded calls: length of the kind (1 byte), the kind in ASCII, the payload. The answer is bare.

Members: the cluster id (8 bytes), then each member preceded by its length (4 bytes).

Members without data: JSON both ways (`discovery.acceptor`); the answer to `Join` is the new
member's id (8 bytes), then that to `Members`.

Snapshots: the first byte of each gRPC message is its type. The sender offers a snapshot (`OFFER`);
the receiver answers with the size that it has from an earlier attempt (`RESUME`); the sender
continues from that offset with `CHUNK`s, each with its CRC32C, and ends with the `DIGEST` of the
whole file. Now and then the receiver reports how much is on disk (`PROGRESS`). Status OK means
installed.

The digest is a CRC32C too. A chunk may be `PACKED` with zstd, and the receiver says `WAITING`
instead of `PROGRESS` if it could take more and has zstd.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from urllib.parse import quote, unquote

from google_crc32c import extend
from google_crc32c import value as crc32c

from pykvd.common.etcd.errors import Code, RpcError
from pykvd.raft import Message, MessageDecodeError, decode_message, encode_message
from pykvd.store.announcement import Announcement

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

STREAM: Final = "/pykvd.peer.Peer/Stream"
SNAPSHOT: Final = "/pykvd.peer.Peer/Snapshot"
CALL: Final = "/pykvd.peer.Peer/Call"
MEMBERS: Final = "/pykvd.peer.Peer/Members"
MEET: Final = "/pykvd.peer.Peer/Meet"
"""Served by members without data, and its hello (`discovery.survey`) by running ones too."""
JOIN: Final = "/pykvd.peer.Peer/Join"
"""Served by running members: adds the caller, which has no data, as a learner."""

SNAPSHOT_ID_BYTES: Final = 16
_DIGEST_BYTES: Final = 4

_LENGTH = struct.Struct(">I")
_UINT64 = struct.Struct(">Q")
_OFFER = struct.Struct(f">c{SNAPSHOT_ID_BYTES}sQ")
_CHUNK = struct.Struct(">cQI")
_OFFSET = struct.Struct(">cQ")

_STATES: Final = ("holds", "started", "peer-started")

_OFFER_TAG: Final = b"O"
_CHUNK_TAG: Final = b"C"
_DIGEST_TAG: Final = b"D"
_RESUME_TAG: Final = b"S"
_PROGRESS_TAG: Final = b"P"
_PACKED_TAG: Final = b"Z"
_WAITING_TAG: Final = b"W"
_RESPONSE_TAGS: Final = (_RESUME_TAG, _PROGRESS_TAG, _WAITING_TAG)


class WireError(ValueError):
    """Raised when the bytes that a peer has sent are malformed."""


# Raft messages.


def encode_batch(messages: Iterable[Message]) -> bytes:
    """Encode Raft messages, in order, as one gRPC message."""
    parts: list[bytes] = []
    for message in messages:
        data = encode_message(message)
        parts += (_LENGTH.pack(len(data)), data)
    return b"".join(parts)


def decode_batch(data: bytes) -> list[Message]:
    """Decode the Raft messages in one gRPC message; raises `WireError`."""
    try:
        return [decode_message(piece) for piece in _split(data, 0)]
    except MessageDecodeError as error:
        raise WireError(str(error)) from None


def _split(data: bytes, position: int) -> Iterable[bytes]:
    """Yield the length-prefixed pieces of `data`, from `position` on."""
    end = len(data)
    while position < end:
        start = position + _LENGTH.size
        if start > end:
            raise WireError("truncated length")
        position = start + _LENGTH.unpack_from(data, start - _LENGTH.size)[0]
        if position > end:
            raise WireError("truncated piece")
        yield data[start:position]


# Calls.


def encode_call(kind: str, payload: bytes) -> bytes:
    """Encode a peer call's kind and payload; `kind` is ASCII of at most 255 characters."""
    name = kind.encode("ascii")
    return bytes((len(name),)) + name + payload


def decode_call(data: bytes) -> tuple[str, bytes]:
    """Decode a peer call into its kind and its payload; raises `WireError`."""
    if not data or len(data) <= data[0]:
        raise WireError("truncated call")
    end = 1 + data[0]
    try:
        return data[1:end].decode("ascii"), data[end:]
    except UnicodeDecodeError:
        raise WireError("kind of call is not ASCII") from None


def encode_members(cluster_id: int, members: Sequence[bytes]) -> bytes:
    """Encode the response to `Members`: the cluster id and the encoded members."""
    pieces = b"".join(_LENGTH.pack(len(member)) + member for member in members)
    return _UINT64.pack(cluster_id) + pieces


def decode_members(data: bytes) -> tuple[int, list[bytes]]:
    """Decode the response to `Members` into cluster id and members; raises `WireError`."""
    if len(data) < _UINT64.size:
        raise WireError("truncated list of members")
    return _UINT64.unpack_from(data)[0], list(_split(data, _UINT64.size))


def encode_admission(member_id: int, members: bytes) -> bytes:
    """Encode the response to `Join`: the new member's id, then the response to `Members`."""
    return _UINT64.pack(member_id) + members


def decode_admission(data: bytes) -> tuple[int, int, list[bytes]]:
    """Decode the response to `Join`: new member id, cluster id, members. Raises `WireError`."""
    if len(data) < _UINT64.size:
        raise WireError("truncated admission")
    return _UINT64.unpack_from(data)[0], *decode_members(data[_UINT64.size :])


# Handshakes.


def announcement_headers(announcement: Announcement) -> list[tuple[str, str]]:
    """Encode a member's release, feature level, identity and state as gRPC request headers."""
    flags = (announcement.holds, announcement.started, announcement.peer_started)
    states = [name for name, is_set in zip(_STATES, flags, strict=True) if is_set]
    return [
        ("pykvd-peer-version", f"{announcement.level:d}"),
        ("pykvd-highest-level", f"{announcement.highest:d}"),
        ("pykvd-identity", announcement.identity),
        ("pykvd-state", ",".join(states)),
        ("pykvd-release", announcement.release),
    ]


def parse_announcement(metadata: Mapping[str, str | bytes]) -> Announcement:
    """Decode a peer's release, feature level, identity and state from its request headers.

    Raises RpcError INVALID_ARGUMENT.
    """
    states = str(metadata.get("pykvd-state", "")).split(",")
    holds, started, peer_started = (name in states for name in _STATES)
    try:
        level = int(metadata["pykvd-peer-version"])
        highest = int(metadata.get("pykvd-highest-level", level))
    except (KeyError, ValueError):
        raise RpcError(Code.INVALID_ARGUMENT, "peer: malformed handshake") from None
    identity = str(metadata.get("pykvd-identity", ""))
    release = str(metadata.get("pykvd-release", ""))
    return Announcement(level, highest, holds, identity, started, peer_started, release)


@dataclass(frozen=True, slots=True)
class Handshake:
    """The headers by which a member identifies itself and its cluster in a peer stream or call.

    `Members` has none. `urls` are the sender's peer URLs, at which a member can respond that does
    not know the sender yet. `token` is its --initial-cluster-token, for a member without data.
    """

    cluster_id: int
    sender: int
    to: int
    urls: tuple[str, ...] = ()
    announcement: Announcement = Announcement()  # noqa: RUF009 - immutable
    token: str = ""

    def metadata(self) -> list[tuple[str, str]]:
        """Encode the handshake as request headers, with ids in hex as logs print them."""
        return [
            *announcement_headers(self.announcement),
            ("pykvd-cluster", f"{self.cluster_id:x}"),
            ("pykvd-from", f"{self.sender:x}"),
            ("pykvd-to", f"{self.to:x}"),
            ("pykvd-urls", ",".join(self.urls)),
            ("pykvd-token", quote(self.token, errors="replace")),
        ]

    @classmethod
    def parse(cls, metadata: Mapping[str, str | bytes]) -> Handshake:
        """Decode the handshake in request headers. Raises RpcError INVALID_ARGUMENT without one."""
        try:
            return cls(
                cluster_id=int(str(metadata["pykvd-cluster"]), 16),
                sender=int(str(metadata["pykvd-from"]), 16),
                to=int(str(metadata["pykvd-to"]), 16),
                urls=tuple(filter(None, str(metadata.get("pykvd-urls", "")).split(","))),
                announcement=parse_announcement(metadata),
                token=unquote(str(metadata.get("pykvd-token", ""))),
            )
        except (KeyError, ValueError):
            raise RpcError(Code.INVALID_ARGUMENT, "peer: malformed handshake") from None


# Snapshots.


@dataclass(frozen=True, slots=True)
class Offer:
    """The first message of a snapshot transfer. Snapshots with equal ids have equal bytes."""

    id: bytes
    size: int
    message: Message
    """The SNAPSHOT message that the file belongs to."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """A piece of a snapshot file at `offset`, whose CRC32C `decode_transfer` has checked."""

    offset: int
    data: bytes
    is_packed: bool = False


@dataclass(frozen=True, slots=True)
class Digest:
    """The last message of a snapshot transfer, with the checksum of the whole file."""

    value: bytes


@dataclass(frozen=True, slots=True)
class TransferResponse:
    """The response by which a snapshot's receiver reports that it has all before `offset`."""

    offset: int
    is_waiting: bool


class FileDigest:
    """Computes the checksum of a whole snapshot file, to detect a corrupt resumed part.

    It is a CRC32C: SHA-256 takes five times as long, and the content has checksums of its own.
    """

    def __init__(self) -> None:
        self._crc = 0

    def update(self, data: bytes) -> None:
        """Add the next bytes of the snapshot file to the checksum."""
        self._crc = extend(self._crc, data)

    def digest(self) -> bytes:
        """Return the checksum of all bytes that were added so far."""
        return self._crc.to_bytes(_DIGEST_BYTES)


def encode_offer(offer: Offer) -> bytes:
    """Encode a snapshot's id, size and Raft message as the first message of its transfer."""
    return _OFFER.pack(_OFFER_TAG, offer.id, offer.size) + encode_message(offer.message)


def encode_chunk(offset: int, data: bytes, *, is_packed: bool = False) -> bytes:
    """Encode the piece of a snapshot file at `offset`, with its CRC32C."""
    return _CHUNK.pack(_PACKED_TAG if is_packed else _CHUNK_TAG, offset, crc32c(data)) + data


def encode_digest(value: bytes) -> bytes:
    """Encode the checksum of the whole snapshot file as the last message of its transfer."""
    return _DIGEST_TAG + value


def decode_transfer(data: bytes) -> Offer | Chunk | Digest:
    """Decode a message from the sender of a snapshot.

    Raises `WireError`, and RpcError DATA_LOSS for a chunk whose checksum is wrong.
    """
    tag = data[:1]
    if tag in (_CHUNK_TAG, _PACKED_TAG) and len(data) > _CHUNK.size:
        _, offset, checksum = _CHUNK.unpack_from(data)
        piece = data[_CHUNK.size :]
        if crc32c(piece) != checksum:
            raise RpcError(Code.DATA_LOSS, f"peer: snapshot chunk at {offset} is corrupt")
        return Chunk(offset, piece, tag == _PACKED_TAG)
    if tag == _DIGEST_TAG and len(data) - 1 == _DIGEST_BYTES:
        return Digest(data[1:])
    if tag == _OFFER_TAG and len(data) > _OFFER.size:
        _, snapshot_id, size = _OFFER.unpack_from(data)
        try:
            return Offer(snapshot_id, size, decode_message(data[_OFFER.size :]))
        except MessageDecodeError as error:
            raise WireError(str(error)) from None
    raise WireError("malformed part of a snapshot")


def encode_resume(offset: int) -> bytes:
    """Encode the receiver's request to send the snapshot from `offset` on."""
    return _OFFSET.pack(_RESUME_TAG, offset)


def encode_progress(offset: int, *, is_waiting: bool = False) -> bytes:
    """Encode the receiver's report that it has the snapshot up to `offset` on disk."""
    return _OFFSET.pack(_WAITING_TAG if is_waiting else _PROGRESS_TAG, offset)


def decode_snapshot_response(data: bytes) -> TransferResponse:
    """Decode a snapshot receiver's resume offset or progress report; raises `WireError`."""
    tag = data[:1]
    if len(data) != _OFFSET.size or tag not in _RESPONSE_TAGS:
        raise WireError("malformed answer to a snapshot")
    return TransferResponse(_OFFSET.unpack(data)[1], is_waiting=tag == _WAITING_TAG)
