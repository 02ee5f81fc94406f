"""Compresses the chunks of a snapshot with zstd while the network limits the transfer.

The network is the limit if both ends wait: the sender for room, and the receiver for chunks. The
sender then compresses for as long as it would have waited, so that compressing never becomes the
limit.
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
"""The most waiting time that is saved up for compressing, as the link may get faster."""
WAITING_SHARE = 0.25
"""A receiver that waits for more than this fraction of its time could take more data."""


class Packer:
    """Compresses the chunks of one snapshot transfer in the time that the sender would wait."""

    def __init__(self) -> None:
        self.receiver_waits = False
        self._spare = 0.0

    def waited(self, seconds: float) -> None:
        """Credit the time that the sender waited for the network as time for compressing."""
        self._spare = min(self._spare + seconds, SPARE_SECONDS_MAX)

    def pack(self, data: bytes) -> bytes | None:
        """Return a chunk compressed with zstd, or None if it is better sent uncompressed."""
        if not self.receiver_waits or self._spare <= 0 or not (zstd := _zstd()):
            return None
        begin = perf_counter()
        packed: bytes = zstd.compress(data, LEVEL)
        self._spare -= perf_counter() - begin
        return packed if len(packed) < len(data) else None


def can_unpack() -> bool:
    """Return whether this member has zstd, and so may ask for compressed snapshot chunks."""
    return _zstd() is not None


def unpack(packed: bytes, limit: int) -> bytes:
    """Decompress one zstd frame. Raises ValueError if it is malformed or above `limit` bytes."""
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
    """Import zstd on first use, which most members never reach; return None if it is missing."""
    try:
        return import_zstd()
    except ImportError as error:
        warn_once("snapshots cross slow links uncompressed", remedy(error))
        return None
