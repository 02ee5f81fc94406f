"""Makes a data file with full pages from the entries of another, while those are read and checked.

A compaction leaves holes in pages, which no write fills, because records are appended. Unlike a
copy of the pages (`copying.py`), the result has a size that is known only at its end.
"""

from collections.abc import Collection, Iterator
from functools import cache
from itertools import accumulate
from pathlib import Path
from struct import Struct
from typing import Final

from pykvd.store.mvcc.integrity.page_format import (
    BIG_VALUE,
    BRANCH,
    HEAD_BYTES,
    LEAF,
    META_PAGES,
    NO_PAGE,
    NODE,
    NUMBER,
    PAGE,
    Meta,
    Records,
    Tree,
    first_pages,
    overflow_head,
)
from pykvd.store.mvcc.integrity.pages import FilePages
from pykvd.store.mvcc.integrity.verify import CHECKED_TOGETHER, check_tables, checked
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.tables import RECORD_TABLE

_POINTER_BYTES: Final = 2
#: LMDB requires a branch page to have at least this many entries, and a leaf page to have room for
#: as many.
_ENTRIES_MIN: Final = 2


class PackedCopy:
    """Makes a data file with full pages from the state that `meta` describes.

    The pages of that state must not change meanwhile.
    """

    def __init__(self, file: Path, descriptor: int, size: int, meta: Meta) -> None:
        self._file = file
        self._pages = FilePages(file, descriptor, size, meta)
        self._output = _Output(meta.page_size)
        self._trees: dict[str, Tree] = {}

    def pieces(self) -> Iterator[bytes]:
        """Yield the packed file in pieces, with zeros in place of its first pages (`head`).

        Raises StoreDamagedError, OSError.
        """
        trees = self._pages.tables()
        tables: dict[str, Collection[tuple[bytes, bytes]]] = {}
        meta = check_tables(self._file, self._pages, trees, tables.__setitem__)
        source = trees[RECORD_TABLE]
        for _ in checked(self._file, self._records(source), meta, source.entries, opened=False):
            yield self._output.take()
        # Write the small tables after the records. If a file ends with its records, a member that
        # receives it assumes the page order of `copying.py`, which this packed copy does not have.
        for name, entries in tables.items():
            tree = _TreeWriter(self._output, max((len(key) for key, _ in entries), default=0))
            for key, value in entries:
                tree.add([key + value], len(key))
            self._trees[name] = tree.finish()
        yield self._output.take()

    def _records(self, source: Tree) -> Iterator[Records]:
        """Read and pack the records."""
        tree = _TreeWriter(self._output, ID_BYTES)
        for batch in self._pages.records(source, CHECKED_TOGETHER):
            tree.add(batch[1], ID_BYTES)
            yield batch
        self._trees[RECORD_TABLE] = tree.finish()

    def head(self) -> bytes:
        """Return the packed file's first pages, which are known once `pieces` has ended."""
        return first_pages(self._output.page_size, self._trees)


class _Output:
    """Collects the pages of a packed data file, and gives them their page numbers."""

    def __init__(self, page_size: int) -> None:
        self.page_size = page_size
        self.pages = META_PAGES + 1
        self._pieces: list[bytes | memoryview] = [bytes(self.pages * page_size)]

    def take(self) -> bytes:
        """Return the bytes of the pages that were added since the last call."""
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)

    def add_page(self, kind: int, offsets: list[int], parts: list[bytes]) -> int:
        """Add a page with entries at `offsets`, filled from its end; return the page's number."""
        lower = HEAD_BYTES + _POINTER_BYTES * len(offsets)
        upper = offsets[-1]
        head = _page_head(len(offsets)).pack(self.pages, 0, kind, lower, upper, *offsets)
        self._pieces.append(head.ljust(upper, b"\0"))
        self._pieces += reversed(parts)
        self.pages += 1
        return self.pages - 1

    def add_value(self, value: memoryview) -> int:
        """Add a value on pages of its own; returns how many."""
        size = HEAD_BYTES + len(value)
        count = -(-size // self.page_size)
        self._pieces += overflow_head(self.pages, count), value, bytes(-size % self.page_size)
        self.pages += count
        return count


class _TreeWriter:
    """Builds a tree from its leaves upwards; no key is longer than `longest_key`."""

    def __init__(self, output: _Output, longest_key: int) -> None:
        self._output = output
        room = output.page_size - HEAD_BYTES
        #: The most bytes of key and value that LMDB keeps in a leaf (`me_nodemax` in mdb.c).
        self._inline_max = room // _ENTRIES_MIN - _POINTER_BYTES - NODE.size
        key_bytes = longest_key + longest_key % 2
        #: The most children that fit a branch page, given that its first child is stored without a
        #: key.
        self._children_max = (room + key_bytes) // (_POINTER_BYTES + NODE.size + key_bytes)
        #: The leaf page that is being filled: the offsets and parts that `add_page` takes, and the
        #: leaf's first key.
        self._offsets: list[int] = []
        self._parts: list[bytes] = []
        self._first_key = b""
        #: For each level of the tree from the leaves upwards: the first key and the number of each
        #: page that has no parent branch yet.
        self._levels: list[list[tuple[bytes, int]]] = []
        self._branches = self._leaves = self._overflows = self._entries = 0

    def add(self, entries: list[bytes], key_size: int) -> None:
        """Add ascending entries, each a key of `key_size` bytes and its value."""
        offsets = self._offsets
        parts = self._parts
        node_head = NODE.pack
        inline_max = self._inline_max
        node_bytes = NODE.size
        offset = offsets[-1] if offsets else 0
        for entry in entries:
            if (size := len(entry)) <= inline_max:
                head = node_head(size - key_size, 0, key_size)
                body = entry
            else:
                head = node_head(size - key_size, BIG_VALUE, key_size)
                body = entry[:key_size] + NUMBER.pack(self._output.pages)
                self._overflows += self._output.add_value(memoryview(entry)[key_size:])
                size = len(body)
            padding = size % 2
            size += node_bytes + padding
            if offset - size < HEAD_BYTES + _POINTER_BYTES * (len(offsets) + 1):
                self._end_leaf()
                offset = self._output.page_size
                self._first_key = entry[:key_size]
            offset -= size
            offsets.append(offset)
            parts += (b"\0", body, head) if padding else (body, head)
        self._entries += len(entries)

    def finish(self) -> Tree:
        """Add the unfinished pages, and describe the tree."""
        self._end_leaf()
        root = NO_PAGE
        # Finish the levels from the leaves upwards; adding a branch may append a further level to
        # this list.
        for level, children in enumerate(self._levels):
            if len(children) > 1:
                self._add_branch(level, children)
            else:
                root = children[0][1]
        pages = self._branches, self._leaves, self._overflows
        return Tree(0, 0, len(self._levels), *pages, self._entries, root)

    def _end_leaf(self) -> None:
        if self._offsets:
            self._link(0, self._first_key, self._output.add_page(LEAF, self._offsets, self._parts))
            self._leaves += 1
            self._offsets.clear()
            self._parts.clear()

    def _link(self, level: int, key: bytes, number: int) -> None:
        """Queue a finished page for its parent branch, and write the branch once it is full."""
        if level == len(self._levels):
            self._levels.append([])
        children = self._levels[level]
        children.append((key, number))
        if len(children) > self._children_max:
            self._add_branch(level, children[:-_ENTRIES_MIN])
            del children[:-_ENTRIES_MIN]

    def _add_branch(self, level: int, children: list[tuple[bytes, int]]) -> None:
        first_key, first = children[0]
        nodes = [
            NODE.pack(number & 0xFFFFFFFF, number >> 32, len(key)) + key + bytes(len(key) % 2)
            for key, number in [(b"", first), *children[1:]]
        ]
        offsets = [self._output.page_size - size for size in accumulate(map(len, nodes))]
        self._link(level + 1, first_key, self._output.add_page(BRANCH, offsets, nodes))
        self._branches += 1


@cache
def _page_head(entries: int) -> Struct:
    return Struct(f"{PAGE.format}{entries}H")
