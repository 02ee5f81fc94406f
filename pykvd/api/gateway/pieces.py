"""Converts a large message to JSON in pieces.

A run of whole fields of a serialized message is itself a message of that type (protobuf's encoding
document, "Last One Wins"): it is cut between top-level fields, and each part is converted
separately. Lists that continue in the next part are joined.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.common.etcd.protowire import skip_field

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.api.gateway.codec import Codec


class Pieces:
    """Iterates over parts of the text that belongs to `serialized`.

    Each part comes from about `size` bytes of the message, or one field if that is larger. The
    elements of a repeated field must be adjacent, as all serializers and this server write them.
    """

    def __init__(self, codec: Codec, serialized: bytes, size: int) -> None:
        self._codec = codec
        self._serialized = serialized
        self._size = size
        self._list = ""

    def __iter__(self) -> Iterator[bytes]:
        kind = self._codec.message_type
        separator = "{"
        for start, stop in _runs(self._serialized, self._size):
            message = kind.FromString(self._serialized[start:stop])
            parts = []
            for member in self._codec.members(message):
                parts.append(self._piece(member, separator))
                separator = ","
            yield "".join(parts).encode()
        yield (self._close() + ("}" if separator == "," else "{}")).encode()

    def _piece(self, member: str, separator: str) -> str:
        """Convert one JSON member; its list is left open for elements in the next part."""
        name, _, text = member.partition(":")
        if not text.startswith("["):
            return f"{self._close()}{separator}{member}"
        items = text[1:-1]
        if name == self._list:
            return f",{items}"
        opening = f"{self._close()}{separator}{name}:["
        self._list = name
        return opening + items

    def _close(self) -> str:
        if self._list:
            self._list = ""
            return "]"
        return ""


def _runs(data: bytes, size: int) -> Iterator[tuple[int, int]]:
    """Cut between fields, into parts of at least `size` bytes."""
    start = at = 0
    while at < len(data):
        at = skip_field(data, at)
        if at - start >= size:
            yield start, at
            start = at
    if start < at:
        yield start, at
