"""A cache of encoded keys for keys-only Ranges.

Clients that list all keys do so repeatedly: kube-apiserver counts and measures its resources like
this. A run is a sequence of adjacent keys. It is encoded once, and compared with the index on every
read: comparing costs a fifth of encoding.
"""

from typing import NamedTuple

from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.store.mvcc.index import Index, Page, Resume

#: The cache of encoded keys takes at most this many bytes, including the index pages that it keeps
#: for comparison.
KEPT_BYTES = 16 << 20
#: The memory, in bytes, that each cached key takes besides its encoding, in the list that is kept
#: for comparison with the index.
LISTED_BYTES = 16


class _Run(NamedTuple):
    """A cached sequence of adjacent keys before `end`: their index entries and encoding."""

    end: bytes
    page: Page
    encoded: bytes

    @property
    def size(self) -> int:
        return len(self.encoded) + LISTED_BYTES * len(self.page[0])


class KeyRuns:
    """Caches the encoded keys of recent keys-only Ranges, in runs of adjacent keys."""

    def __init__(self) -> None:
        self._runs: dict[bytes, _Run] = {}
        #: The total bytes of the cached sequences of encoded keys.
        self.kept_bytes = 0

    def page(self, index: Index, start: Resume, limit: int) -> tuple[Page, Resume | None]:
        """Read keys from the index in the same batches as were cached, so that the cache hits.

        The page ends where the cached run of keys ends, so the next page starts at a cached run
        too.

        If the run has grown since, the page may have up to twice `limit` keys.
        """
        key, end = start
        known = self._runs.get(key)
        if known is None or (end != FROM_KEY and known.end >= end):
            return index.page(key, end, limit)
        page, rest = index.page(key, known.end, 2 * limit)
        return page, (rest[0] if rest else known.end, end)

    def find(self, key: bytes, page: Page) -> bytes | None:
        """Return the cached encoding of the keys from `key` on, if they still equal `page`."""
        known = self._runs.get(key)
        return known.encoded if known and known.page == page else None

    def keep(self, key: bytes, end: bytes, page: Page, encoded: bytes) -> None:
        """Cache the encoding of the adjacent keys from `key` to `end`; evict the oldest if full."""
        self._forget(key)
        run = self._runs[key] = _Run(end, page, encoded)
        self.kept_bytes += run.size
        while self.kept_bytes > KEPT_BYTES:
            self._forget(next(iter(self._runs)))

    def _forget(self, key: bytes) -> None:
        if known := self._runs.pop(key, None):
            self.kept_bytes -= known.size
