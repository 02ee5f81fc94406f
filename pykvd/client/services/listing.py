"""Lists one level of keys, skipping what lies deeper; the caller sends the requests."""

from __future__ import annotations

from typing import Final

from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.pb import rpc_pb2 as rpc

PAGE: Final = 1000
"""The most keys that one request reads; small children share a request."""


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

    def add(self, keys: list[bytes]) -> None:
        """Take the keys of a page, and make `request` begin after the last child."""
        if not keys:
            return
        ends = [key.find(b"/", len(self._prefix) + 1) + 1 for key in keys]
        found = list(dict.fromkeys(key[: end or None] for key, end in zip(keys, ends, strict=True)))
        self.children += found
        self.request.key = prefix_end(found[-1]) if ends[-1] else found[-1] + b"\0"
