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
#: The memory, in bytes, that each key takes in a cached index page.
LISTED_BYTES = 16


class _Run(NamedTuple):
    """The keys from a start key up to `end`, as an index page and encoded."""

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
        #: The total size of the cached runs.
        self.kept_bytes = 0

    def page(self, index: Index, start: Resume, limit: int) -> tuple[Page, Resume | None]:
        """Read a page of the index that ends where the cached run ends, so the next run hits too.

        If the run has grown since, the page may have up to twice `limit` keys.
        """
        key, end = start
        known = self._runs.get(key)
        if known is None or (end != FROM_KEY and known.end >= end):
            return index.page(key, end, limit)
        page, rest = index.page(key, known.end, 2 * limit)
        return page, (rest[0] if rest else known.end, end)

    def find(self, key: bytes, page: Page) -> bytes | None:
        """The cached encoding of the run at `key`, if the run still equals this index page."""
        known = self._runs.get(key)
        return known.encoded if known and known.page == page else None

    def keep(self, key: bytes, end: bytes, page: Page, encoded: bytes) -> None:
        """Remember a run; the oldest are forgotten."""
        self._forget(key)
        run = self._runs[key] = _Run(end, page, encoded)
        self.kept_bytes += run.size
        while self.kept_bytes > KEPT_BYTES:
            self._forget(next(iter(self._runs)))

    def _forget(self, key: bytes) -> None:
        if known := self._runs.pop(key, None):
            self.kept_bytes -= known.size
