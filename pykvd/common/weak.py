"""Weak mappings that run no Python code when an object is freed.

Those of `weakref` do. If a signal's handler raises there, as for Ctrl-C, Python drops the error.

For the same reason, write no `__del__`, and detach a `weakref.finalize` at `close`.
"""

from functools import partial
from typing import Generic, TypeVar
from weakref import ref

K = TypeVar("K")
V = TypeVar("V")


class WeakValues(Generic[K, V]):
    """A mapping with weak values: an entry disappears when its value is freed."""

    def __init__(self) -> None:
        self._entries: dict[K, ref[V]] = {}
        self.clear = self._entries.clear

    def __setitem__(self, key: K, value: V) -> None:
        self._entries[key] = ref(value, partial(self._entries.pop, key))

    def get(self, key: K) -> V | None:
        """Return the value for `key`, or None if there is none or it was freed."""
        found = self._entries.get(key)
        return found() if found else None

    def values(self) -> list[V]:
        """All values; other threads may add some meanwhile."""
        return [value for each in self._entries.copy().values() if (value := each()) is not None]


class WeakKeys(Generic[K, V]):
    """A mapping with weak keys: after a key is freed, the next write frees its value."""

    def __init__(self) -> None:
        self._entries: dict[ref[K], V] = {}
        # The references of freed keys, to be removed at the next write. A callback that deleted the
        # entry itself would make a cycle, and keep the values alive.
        self._dead: set[ref[K]] = set()

    def __setitem__(self, key: K, value: V) -> None:
        for each in self._dead.copy():
            self._entries.pop(each, None)
            self._dead.discard(each)
        self._entries[ref(key, self._dead.add)] = value

    def get(self, key: K) -> V | None:
        """Return the value for `key`, or None if there is none."""
        return self._entries.get(ref(key))
