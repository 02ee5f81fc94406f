"""What a client remembers of its calls, in bounded memory."""

from __future__ import annotations

from collections import OrderedDict
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Recent(Generic[K, V]):
    """A mapping that keeps the `size` entries that were set last. Threads may share it."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._entries: OrderedDict[K, V] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: K) -> V | None:
        """Return a key's value, or None if it was never set or has been evicted."""
        return self._entries.get(key)

    def pop(self, key: K) -> V | None:
        """Remove a key and return its value, or None."""
        return self._entries.pop(key, None)

    def swap(self, key: K, value: V) -> V | None:
        """Set a key's value, and return its previous value."""
        before = self.pop(key)
        self._entries[key] = value
        if len(self._entries) > self._size:
            self._entries.popitem(last=False)
        return before
