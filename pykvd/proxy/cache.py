"""Caches answers to serializable ranges for a moment. Pure."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.common.etcd.keyrange import FROM_KEY

if TYPE_CHECKING:
    from pykvd.client.transport import Metadata
    from pykvd.pb import rpc_pb2 as rpc

#: The maximum number of cached answers, as in etcd.
CAPACITY = 2048
#: The maximum size of the cached answers together, with their requests and headers.
MAX_BYTES = 32 << 20
#: Seconds that an answer is valid: other clients may write without this proxy. etcd has no such
#: limit.
MAX_AGE = 1.0

#: Headers that only identify a call or its trace, and the beginnings of further such names. All
#: other headers stay in the key, because something before the members may take one for a login.
_TRACING_HEADERS: Final = frozenset(
    {
        *("traceparent", "tracestate", "baggage"),  # W3C, OpenTelemetry
        *("x-request-id", "x-correlation-id", "x-client-trace-id"),  # Envoy, nginx and others
        *("b3", "uber-trace-id", "sentry-trace", "sw8", "x-ot-span-context"),
        *("x-amzn-trace-id", "x-cloud-trace-context"),
    }
)
_TRACING_PREFIXES: Final = ("x-b3-", "uberctx-", "ot-tracer-", "x-datadog-")


class Query(NamedTuple):
    """The key of the cache: all of a read on which its answer may depend."""

    request: bytes
    headers: Metadata

    @classmethod
    def of(cls, request: rpc.RangeRequest, metadata: Metadata) -> Query:
        """The key for a call; it leaves out tracing headers, which differ in each call."""
        headers = tuple(
            (name, value)
            for name, value in metadata
            if name not in _TRACING_HEADERS and not name.startswith(_TRACING_PREFIXES)
        )
        return cls(request.SerializeToString(deterministic=True), headers)

    @property
    def size(self) -> int:
        """Its bytes."""
        return len(self.request) + sum(len(name) + len(value) for name, value in self.headers)


class _Entry(NamedTuple):
    answer: bytes
    until: float
    key: bytes
    end: bytes
    size: int


class Cache:
    """Answers by request; `hits` and `misses` count the look-ups, `writes` the invalidations.

    When it is full, the oldest answer goes, which would also expire first.
    """

    def __init__(self) -> None:
        #: Oldest first.
        self._entries: OrderedDict[Query, _Entry] = OrderedDict()
        #: The bytes of all entries.
        self.size = 0
        self.hits = self.misses = self.writes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, query: Query, now: float) -> bytes | None:
        """Return a recent answer."""
        entry = self._entries.get(query)
        if entry is None or entry.until < now:
            self.misses += 1
            return None
        self.hits += 1
        return entry.answer

    def put(self, query: Query, request: rpc.RangeRequest, answer: bytes, now: float) -> None:
        """Keep an answer, unless it is larger than the cache."""
        self._remove(query)
        size = query.size + len(request.key) + len(request.range_end) + len(answer)
        if size > MAX_BYTES:
            return
        self._entries[query] = _Entry(answer, now + MAX_AGE, request.key, request.range_end, size)
        self.size += size
        while len(self._entries) > CAPACITY or self.size > MAX_BYTES:
            self._remove(next(iter(self._entries)))

    def expire(self, now: float) -> None:
        """Drop the answers that are too old to be returned."""
        for query in [query for query, entry in self._entries.items() if entry.until < now]:
            self._remove(query)

    def forget(self, key: bytes, end: bytes = b"") -> None:
        """Drop the answers that a write to a key or a range makes outdated."""
        self.writes += 1
        old = [each for each, entry in self._entries.items() if _overlap(entry, key, end)]
        for query in old:
            self._remove(query)

    def clear(self) -> None:
        """Drop all answers."""
        self.writes += 1
        self._entries.clear()
        self.size = 0

    def _remove(self, query: Query) -> None:
        if entry := self._entries.pop(query, None):
            self.size -= entry.size


def _overlap(entry: _Entry, key: bytes, end: bytes) -> bool:
    return _is_before(key, entry.key, entry.end) and _is_before(entry.key, key, end)


def _is_before(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether `key` is before the end of a range, or its only key."""
    if not end:
        return key <= start
    return end == FROM_KEY or key < end
