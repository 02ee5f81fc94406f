"""A worker's cache of single keys, from which it serves Range calls itself.

A worker asks for a copy when a client reads a key. From then on the main process sends every change
of that key. Records arrive in the order in which they were sent. So once the main process has
confirmed that the worker may read, the worker has received all changes applied before that: one
confirmation serves all reads of a loop iteration, and they are linearizable. All copies are dropped
when they take too much memory, and when the store is replaced. The worker counts these drops as
epochs, to ignore copies that were sent before the last one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from pykvd.common.etcd.protowire import RANGE_COUNT_ONE
from pykvd.store.mvcc.decoding import decode_range
from pykvd.store.mvcc.record import TOMBSTONE

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from pykvd.store.mvcc.store import KeyEvent

#: A worker does not cache records of more bytes than this.
RECORD_BYTES = 16 << 10
#: The size limit of one worker's cache, including COPY_OVERHEAD for each key.
TOTAL_BYTES = 64 << 20
COPY_OVERHEAD = 250


def key_to_copy(payload: bytes) -> bytes | None:
    """Return the key if a request is a linearizable read of one key's newest record."""
    if len(payload) > RECORD_BYTES:
        return None
    try:
        request = decode_range(payload)
    except DecodeError:
        return None
    if request.options is not None or request.revision or request.serializable:
        return None
    return request.key or None


class CachedKeys:
    """The main process's record of the keys that one worker has cached."""

    def __init__(self) -> None:
        self.epoch = 1
        self._keys: set[bytes] = set()

    def add(self, key: bytes, framed: bytes | None) -> bytes | None:
        """Note that the worker caches a key; return the response to cache, None if too large."""
        if framed and len(framed) > RECORD_BYTES:
            return None
        self._keys.add(key)
        return framed + RANGE_COUNT_ONE if framed else b""

    def changes(self, events: Iterable[KeyEvent]) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each changed key that the worker caches, and its new response; None if too large.

        The worker then no longer counts as caching that key.
        """
        keys = self._keys
        for event in events:
            key = event.key
            if key in keys:
                copy = self.add(key, None if event.record_id & TOMBSTONE else event.framed)
                if copy is None:
                    keys.discard(key)
                yield key, copy

    def clear(self, epoch: int) -> None:
        """Forget all cached keys, and start cache generation `epoch`; workers ignore number 0."""
        self.epoch = epoch
        self._keys.clear()


class ReadCache:
    """A worker's cache of RangeResponses, without their headers, by key.

    None marks a response that is too large to cache: such reads go to the main process.
    """

    def __init__(self, total_bytes: int = TOTAL_BYTES) -> None:
        self.epoch = 1
        self._total = total_bytes
        self._held = 0
        self._copies: dict[bytes, bytes | None] = {}
        self.get = self._copies.get

    def __contains__(self, key: bytes) -> bool:
        return key in self._copies

    @property
    def full(self) -> bool:
        """Whether the cache exceeds its size limit."""
        return self._held > self._total

    def put(self, key: bytes, copy: bytes | None, epoch: int) -> None:
        """Cache a key's response, unless it was sent before this cache was last emptied."""
        if epoch == self.epoch:
            before = self._copies.get(key)
            if before is None and key not in self._copies:
                self._held += len(key) + COPY_OVERHEAD
            self._held += len(copy or b"") - len(before or b"")
            self._copies[key] = copy

    def clear(self) -> int:
        """Empty the cache, and return the number of its new generation."""
        self._copies.clear()
        self._held = 0
        self.epoch += 1
        return self.epoch
