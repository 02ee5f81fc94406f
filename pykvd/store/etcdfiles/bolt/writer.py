"""Writes a bbolt file in one pass from sorted data.

Pages are written as they fill up, leaves and branches mixed; memory holds one page of each level.
At the end come the bucket of buckets, an empty list of free pages, and the metas at the front.
"""

from collections.abc import Iterable
from typing import BinaryIO

from pykvd.common.pacing import Pacer
from pykvd.store.etcdfiles.bolt.pages import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    ELEMENT_BYTES,
    FREELIST,
    HEADER,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    META,
    Meta,
)

PAGE_BYTES = 4096


class BoltWriter:
    """Writes a bbolt database to an empty file, bucket by bucket; `finish` completes it.

    If a `pacer` is given, the pages are written through it.
    """

    def __init__(
        self, file: BinaryIO, page_size: int = PAGE_BYTES, pacer: Pacer | None = None
    ) -> None:
        self.page_size = page_size
        self._file = file
        self._append = (pacer or file).write
        self._buckets: dict[bytes, int] = {}
        self._pages = 2
        self._append(bytes(2 * page_size))

    def write_page(self, flags: int, count: int, body: bytes) -> int:
        """Append a page, with overflow pages if `body` needs them; returns its number."""
        number = self._pages
        size = HEADER.size + len(body)
        pages = -(-size // self.page_size)
        head = HEADER.pack(number, flags, count, pages - 1)
        self._append(b"%b%b%b" % (head, body, bytes(pages * self.page_size - size)))
        self._pages += pages
        return number

    def write_bucket(self, name: bytes, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Write a bucket with these keys and values, which must ascend."""
        tree = TreeWriter(self)
        for key, value in items:
            tree.add(key, value)
        self.add_bucket(name, tree.finish())

    def add_bucket(self, name: bytes, root: int) -> None:
        """Add a bucket for the tree at page `root`."""
        self._buckets[name] = root

    def finish(self) -> None:
        """Write the root bucket, the free list and the metas."""
        root = TreeWriter(self)
        for name, page in sorted(self._buckets.items()):
            root.add(name, BUCKET.pack(page, 0), IS_BUCKET)
        root_page = root.finish()
        freelist = self.write_page(FREELIST, 0, b"")
        self._file.seek(0)
        # Put the even txid in meta page 0: bbolt chooses a meta's page by its txid, and its next
        # commit must replace the older meta.
        for number, txid in ((0, 2), (1, 1)):
            meta = Meta(self.page_size, root_page, freelist, self._pages, txid).encode()
            head = HEADER.pack(number, META, 0, 0)
            self._file.write((head + meta).ljust(self.page_size, b"\0"))


class TreeWriter:
    """Writes the pages of one bbolt B+ tree, given its keys in ascending order."""

    def __init__(self, out: BoltWriter) -> None:
        self._out = out
        self._capacity = out.page_size - HEADER.size
        self._elements: list[tuple[int, bytes, bytes]] = []
        self._size = 0
        #: The branch page that is being filled, for each level of the tree above the leaves.
        self._branches: list[_Branch] = []

    def add(self, key: bytes, value: bytes, flags: int = 0) -> None:
        """Add the next key."""
        size = ELEMENT_BYTES + len(key) + len(value)
        if self._size + size > self._capacity and self._elements:
            self._write_leaf()
        self._elements.append((flags, key, value))
        self._size += size

    def finish(self) -> int:
        """Write the remaining pages; returns the page of the root."""
        if self._elements or not self._branches:
            self._write_leaf()
        level = 0
        # Write the unfinished branch pages from the bottom up. Each becomes a child in the next
        # level, until only the root page is left.
        while level < len(self._branches) - 1 or len(self._branches[level].children) > 1:
            self._write_branch(level)
            level += 1
        return self._branches[level].children[0][1]

    def _write_leaf(self) -> None:
        elements = self._elements
        position = len(elements) * ELEMENT_BYTES
        pack = LEAF_ELEMENT.pack
        heads: list[bytes] = []
        parts: list[bytes] = []
        for flags, key, value in elements:
            key_size = len(key)
            value_size = len(value)
            heads.append(pack(flags, position, key_size, value_size))
            parts += (key, value)
            position += key_size + value_size - ELEMENT_BYTES
        page = self._out.write_page(LEAF, len(elements), b"".join(heads + parts))
        first = elements[0][1] if elements else b""
        self._elements = []
        self._size = 0
        self._attach(0, first, page)

    def _attach(self, level: int, key: bytes, page: int) -> None:
        """Add a page, whose first key is `key`, to the branch above it."""
        if level == len(self._branches):
            self._branches.append(_Branch())
        branch = self._branches[level]
        size = ELEMENT_BYTES + len(key)
        if branch.size + size > self._capacity and len(branch.children) > 2:
            # Move the last child to the next branch page, so that page starts with two children:
            # bbolt panics on a branch with only one.
            last = branch.children.pop()
            self._write_branch(level)
            self._attach(level, *last)
            branch = self._branches[level]
        branch.children.append((key, page))
        branch.size += size

    def _write_branch(self, level: int) -> None:
        children = self._branches[level].children
        self._branches[level] = _Branch()
        position = len(children) * ELEMENT_BYTES
        heads = []
        for key, child in children:
            heads.append(BRANCH_ELEMENT.pack(position, len(key), child))
            position += len(key) - ELEMENT_BYTES
        body = b"".join(heads + [key for key, _ in children])
        page = self._out.write_page(BRANCH, len(children), body)
        self._attach(level + 1, children[0][0], page)


class _Branch:
    """A page of a tree that is being filled."""

    __slots__ = ("children", "size")

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self.size = 0
