"""The gRPC proxy's short-lived cache of responses to serializable reads; it does no I/O."""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.common.etcd.keyrange import FROM_KEY

if TYPE_CHECKING:
    from pykvd.client.transport import Metadata
    from pykvd.pb import rpc_pb2 as rpc

#: The maximum number of cached responses, as in etcd's proxy.
CAPACITY = 2048
#: The maximum bytes of all cached responses together, with their requests and headers.
MAX_BYTES = 32 << 20
#: Seconds for which a cached response is served. The limit is needed because other clients may
#: write without passing this proxy. etcd's proxy has no such limit.
MAX_AGE = 1.0

#: The headers that only identify a call or its trace, and below them the prefixes of further such
#: headers. They are left out of the cache's key. All other headers stay in the key, because
#: something in front of the members may take one for a login.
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
    """The key of the cache: everything in a read that its response may depend on."""

    request: bytes
    headers: Metadata

    @classmethod
    def of(cls, request: rpc.RangeRequest, metadata: Metadata) -> Query:
        """The cache key for a read, without the tracing headers, which differ in each call."""
        headers = tuple(
            (name, value)
            for name, value in metadata
            if name not in _TRACING_HEADERS and not name.startswith(_TRACING_PREFIXES)
        )
        return cls(request.SerializeToString(deterministic=True), headers)

    @property
    def size(self) -> int:
        """The bytes that this key takes in the cache."""
        return len(self.request) + sum(len(name) + len(value) for name, value in self.headers)


class _CacheEntry(NamedTuple):
    answer: bytes
    until: float
    key: bytes
    end: bytes
    size: int


class Cache:
    """Recent responses to reads, by request; the oldest is dropped when the cache is full.

    `hits` and `misses` count the look-ups, and `writes` counts the invalidations.
    """

    def __init__(self) -> None:
        #: The cached responses, oldest first, which is also the order in which they expire.
        self._entries: OrderedDict[Query, _CacheEntry] = OrderedDict()
        #: The bytes of all entries together, which `MAX_BYTES` limits.
        self.size = 0
        self.hits = self.misses = self.writes = 0

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, query: Query, now: float) -> bytes | None:
        """The cached response to a read; None if there is none or it has expired."""
        entry = self._entries.get(query)
        if entry is None or entry.until < now:
            self.misses += 1
            return None
        self.hits += 1
        return entry.answer

    def put(self, query: Query, request: rpc.RangeRequest, answer: bytes, now: float) -> None:
        """Cache the response to a read, unless it is larger than the whole cache."""
        self._remove(query)
        size = query.size + len(request.key) + len(request.range_end) + len(answer)
        if size > MAX_BYTES:
            return
        self._entries[query] = _CacheEntry(
            answer, now + MAX_AGE, request.key, request.range_end, size
        )
        self.size += size
        while len(self._entries) > CAPACITY or self.size > MAX_BYTES:
            self._remove(next(iter(self._entries)))

    def expire(self, now: float) -> None:
        """Drop the cached responses that are too old to be served."""
        for query in [query for query, entry in self._entries.items() if entry.until < now]:
            self._remove(query)

    def forget(self, key: bytes, end: bytes = b"") -> None:
        """Drop the cached responses that a write to a key or a range makes outdated."""
        self.writes += 1
        old = [each for each, entry in self._entries.items() if _overlap(entry, key, end)]
        for query in old:
            self._remove(query)

    def clear(self) -> None:
        """Drop all cached responses."""
        self.writes += 1
        self._entries.clear()
        self.size = 0

    def _remove(self, query: Query) -> None:
        if entry := self._entries.pop(query, None):
            self.size -= entry.size


def _overlap(entry: _CacheEntry, key: bytes, end: bytes) -> bool:
    return _is_before(key, entry.key, entry.end) and _is_before(entry.key, key, end)


def _is_before(key: bytes, start: bytes, end: bytes) -> bool:
    """Whether `key` is not beyond the end of a key range; an empty `end` means the key `start`."""
    if not end:
        return key <= start
    return end == FROM_KEY or key < end
