"""Caches answers to serializable ranges for a moment. Pure."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.etcd.keyrange import FROM_KEY

if TYPE_CHECKING:
    from pykvd.pb import rpc_pb2 as rpc

#: The maximum number of cached answers, as in etcd.
CAPACITY = 2048
#: Seconds that an answer is valid: other clients may write without this proxy. etcd has no such
#: limit.
MAX_AGE = 1.0


class _Entry(NamedTuple):
    answer: bytes
    until: float
    key: bytes
    end: bytes


class Cache:
    """Answers by request; `hits` and `misses` count the look-ups, `writes` the invalidations."""

    def __init__(self) -> None:
        self._entries: OrderedDict[object, _Entry] = OrderedDict()
        self.hits = self.misses = self.writes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, query: object, now: float) -> bytes | None:
        """Return a recent answer."""
        entry = self._entries.get(query)
        if entry is None or entry.until < now:
            self.misses += 1
            return None
        self.hits += 1
        self._entries.move_to_end(query)
        return entry.answer

    def put(self, query: object, request: rpc.RangeRequest, answer: bytes, now: float) -> None:
        """Keep an answer."""
        self._entries[query] = _Entry(answer, now + MAX_AGE, request.key, request.range_end)
        if len(self._entries) > CAPACITY:
            self._entries.popitem(last=False)

    def forget(self, key: bytes, end: bytes = b"") -> None:
        """Drop the answers that a write to a key or a range makes outdated."""
        self.writes += 1
        old = [each for each, entry in self._entries.items() if _overlap(entry, key, end)]
        for query in old:
            del self._entries[query]

    def clear(self) -> None:
        """Drop all answers."""
        self.writes += 1
        self._entries.clear()


def _overlap(entry: _Entry, key: bytes, end: bytes) -> bool:
    return _is_before(key, entry.key, entry.end) and _is_before(entry.key, key, end)


def _is_before(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether `key` is before the end of a range, or its only key."""
    if not end:
        return key <= start
    return end == FROM_KEY or key < end
