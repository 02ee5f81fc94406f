"""Finds the ranges that contain a key in logarithmic time.

A treap (Seidel and Aragon, "Randomized Search Trees", 1996) in the order of the ranges' starts, in
which every node knows the last end below it. Adding, removing and each range found cost O(log n).
"""

from collections.abc import Iterator
from typing import Generic, TypeVar

from pykvd.common.etcd.keyrange import FROM_KEY

T = TypeVar("T")

#: The end of a key range in sortable form: (False, key), or (True, b"") for a range without an end.
Bound = tuple[bool, bytes]


class _Node(Generic[T]):
    """A range with its items, and the subtrees of ranges before and after it."""

    __slots__ = ("end", "items", "last_end", "left", "position", "rank", "right")

    def __init__(self, key: bytes, end: Bound) -> None:
        self.position = key, end
        self.end = self.last_end = end
        #: A pseudo-random rank keeps the tree balanced: no node ranks above its parent.
        self.rank = hash(self.position)
        self.items: list[T] = []
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None

    def update(self) -> "_Node[T]":
        """Recompute the highest range end in the node's subtree, after a change below the node."""
        last = self.end
        if self.left and self.left.last_end > last:
            last = self.left.last_end
        if self.right and self.right.last_end > last:
            last = self.right.last_end
        self.last_end = last
        return self


class Intervals(Generic[T]):
    """Stores items by key range, and finds those whose range contains a key."""

    def __init__(self) -> None:
        self._nodes: dict[tuple[bytes, Bound], _Node[T]] = {}
        self._root: _Node[T] | None = None

    def add(self, key: bytes, end: bytes, item: T) -> None:
        """Add an item for `[key, end)`; FROM_KEY as `end` means all keys from `key` on."""
        position = key, _bound(end)
        node = self._nodes.get(position)
        if node is None:
            node = self._nodes[position] = _Node(*position)
            self._root = _insert(self._root, node)
        node.items.append(item)

    def remove(self, key: bytes, end: bytes, item: T) -> None:
        """Remove an item that was added for this range."""
        position = key, _bound(end)
        node = self._nodes[position]
        node.items.remove(item)
        if not node.items:
            del self._nodes[position]
            self._root = _remove(self._root, node)

    def containing(self, key: bytes) -> Iterator[T]:
        """The items whose range contains the key."""
        bound = (False, key)
        waiting = [self._root]
        while waiting:
            node = waiting.pop()
            if node is None or node.last_end <= bound:
                continue
            waiting.append(node.left)
            if node.position[0] <= key:
                if node.end > bound:
                    yield from node.items
                waiting.append(node.right)


def _bound(end: bytes) -> Bound:
    return (True, b"") if end == FROM_KEY else (False, end)


def _insert(root: _Node[T] | None, node: _Node[T]) -> _Node[T]:
    if root is None:
        return node
    if node.rank > root.rank:
        node.left, node.right = _split(root, node.position)
        return node.update()
    if node.position < root.position:
        root.left = _insert(root.left, node)
    else:
        root.right = _insert(root.right, node)
    return root.update()


def _split(
    root: _Node[T] | None, position: tuple[bytes, Bound]
) -> tuple[_Node[T] | None, _Node[T] | None]:
    """Split a tree into the nodes before and after a position."""
    if root is None:
        return None, None
    if root.position < position:
        root.right, behind = _split(root.right, position)
        return root.update(), behind
    before, root.left = _split(root.left, position)
    return before, root.update()


def _remove(root: _Node[T] | None, node: _Node[T]) -> _Node[T] | None:
    assert root
    if root is node:
        return _join(node.left, node.right)
    if node.position < root.position:
        root.left = _remove(root.left, node)
    else:
        root.right = _remove(root.right, node)
    return root.update()


def _join(before: _Node[T] | None, behind: _Node[T] | None) -> _Node[T] | None:
    """Join two trees; all nodes of the first are before those of the second."""
    if before is None or behind is None:
        return before or behind
    if before.rank > behind.rank:
        before.right = _join(before.right, behind)
        return before.update()
    behind.left = _join(before, behind.left)
    return behind.update()
