"""Compresses the chunks of a snapshot with zstd while the link is the limit.

It is the limit if both ends wait: the sender for room, and the receiver for chunks. The sender then
compresses for as long as it would have waited, so that compressing never becomes the limit.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from pykvd.common.clocks import perf_counter
from pykvd.common.optional import import_zstd, remedy, warn_once

if TYPE_CHECKING:
    from types import ModuleType

LEVEL = 1
SPARE_SECONDS_MAX = 0.1
"""Waiting beyond this is not saved up: the link may get faster."""
WAITING_SHARE = 0.25
"""A receiver that waits for more of its time could take more."""


class Packer:
    """The sender's side, for one transfer."""

    def __init__(self) -> None:
        self.receiver_waits = False
        self._spare = 0.0

    def waited(self, seconds: float) -> None:
        """Note a wait for room."""
        self._spare = min(self._spare + seconds, SPARE_SECONDS_MAX)

    def pack(self, data: bytes) -> bytes | None:
        """A chunk as a frame of zstd; None if it is better sent as it is."""
        if not self.receiver_waits or self._spare <= 0 or not (zstd := _zstd()):
            return None
        begin = perf_counter()
        packed: bytes = zstd.compress(data, LEVEL)
        self._spare -= perf_counter() - begin
        return packed if len(packed) < len(data) else None


def can_unpack() -> bool:
    """Whether this member may ask for compressed chunks."""
    return _zstd() is not None


def unpack(packed: bytes, limit: int) -> bytes:
    """The content of one frame. Raises ValueError if it is malformed or above `limit` bytes."""
    zstd = _zstd()
    if zstd is None:
        raise ValueError("this member has no zstd")
    reader = zstd.ZstdDecompressor()
    try:
        data: bytes = reader.decompress(packed, limit + 1)
    except zstd.ZstdError as error:
        raise ValueError(error) from None
    if len(data) > limit or not reader.eof or reader.unused_data:
        raise ValueError(f"not one frame of at most {limit} bytes")
    return data


@cache
def _zstd() -> ModuleType | None:
    """Imported when it is needed, which for most members is never."""
    try:
        return import_zstd()
    except ImportError as error:
        warn_once("snapshots cross slow links uncompressed", remedy(error))
        return None
