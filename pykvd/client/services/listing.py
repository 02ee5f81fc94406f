"""Lists one level of keys, skipping what lies deeper; the caller sends the requests."""

from __future__ import annotations

from typing import Final

from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.pb import rpc_pb2 as rpc

PAGE: Final = 1000
"""The most keys that one request reads; small subfolders are thus listed many at a time."""
SHORT_PAGE: Final = 16
"""The page size after a subfolder that has `PAGE` or more keys.

The next subfolder probably has as many, and reading one of its keys is enough to learn its name.
"""


class Listing:
    """Collects the children of a prefix, which is empty or ends with a slash.

    A child is a key, or the beginning of deeper keys up to and including their next slash. A slash
    right after the prefix belongs to the child's name. The prefix is listed too if it is a key.
    """

    def __init__(self, prefix: bytes, *, serializable: bool = False) -> None:
        self._prefix = prefix
        self.children: list[bytes] = []
        self.request = rpc.RangeRequest(
            key=prefix or FROM_KEY,
            range_end=prefix_end(prefix),
            keys_only=True,
            serializable=serializable,
            limit=PAGE,
        )
        """The request for the next page."""
        self._left = 0
        """The number of keys from the start of the previous page to the end of the range."""

    def add(self, keys: list[bytes], count: int) -> None:
        """Take a response's keys and count, and make `request` begin after the last child."""
        if not keys:
            return
        ends = [key.find(b"/", len(self._prefix) + 1) + 1 for key in keys]
        found = list(dict.fromkeys(key[: end or None] for key, end in zip(keys, ends, strict=True)))
        self.children += found
        self.request.key = prefix_end(found[-1]) if ends[-1] else found[-1] + b"\0"
        # Use short pages while each child (subfolder) has many keys, since one key is enough to
        # list it. A short page cannot show how many keys its child has, so judge by the previous
        # child. `count` is the number of keys from a page's start to the end of the range, so its
        # drop since the previous response is the number of keys under the previous page's children.
        passed, self._left = self._left - count, count
        has_large_children = len(found) == 1 and max(len(keys), passed) >= PAGE
        self.request.limit = SHORT_PAGE if has_large_children else PAGE
