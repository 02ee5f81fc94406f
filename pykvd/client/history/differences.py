"""Compares two sorted lists of keys. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from pykvd.pb.kv_pb2 import KeyValue


class Difference(NamedTuple):
    """One key before and after a change; a side is None where the key does not exist."""

    before: KeyValue | None
    after: KeyValue | None

    @property
    def sign(self) -> str:
        """`+` if the key was added, `-` if it was removed, `~` if it was changed."""
        if self.before is None:
            return "+"
        return "-" if self.after is None else "~"

    @property
    def key(self) -> bytes:
        """The key that differs."""
        pair = self.before or self.after
        assert pair is not None
        return pair.key

    @property
    def added_keys(self) -> int:
        """By how much the difference changes the number of keys: 1, 0 or -1."""
        return {"+": 1, "~": 0, "-": -1}[self.sign]

    @property
    def added_bytes(self) -> int:
        """By how much the difference changes the bytes that a quota counts; may be negative."""
        before, after = (len(pair.key) + len(pair.value) if pair else 0 for pair in self)
        return after - before

    @property
    def frees_space(self) -> bool:
        """Whether the difference deletes a key or shortens a value, which no quota refuses.

        If such differences are written first, the others only add, and so succeed whenever the
        result fits.
        """
        return self.added_bytes < 0


def differences(
    old: Iterator[KeyValue],
    new: Iterator[KeyValue],
    by: Callable[[KeyValue], object] | None = None,
) -> Iterator[Difference]:
    """Merge two lists of pairs in key order, without the keys for which `by` is equal in both."""
    before = next(old, None)
    after = next(new, None)
    while before is not None or after is not None:
        if after is None or (before is not None and before.key < after.key):
            yield Difference(before, None)
            before = next(old, None)
        elif before is None or after.key < before.key:
            yield Difference(None, after)
            after = next(new, None)
        else:
            if by is None or by(before) != by(after):
                yield Difference(before, after)
            before = next(old, None)
            after = next(new, None)
