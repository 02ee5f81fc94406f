"""Checks the pages of a data file before LMDB opens it.

LMDB maps the file and trusts its content: a truncated file, or a flipped bit in the head of a page,
can crash the process. This module visits all used pages and checks the values that LMDB relies on
(numbers, kinds and bounds), in a fraction of the time for loading the records. `lmdb.verify` knows
more rules and takes longer than loading.

The format is that of LMDB 0.9 on a 64-bit little-endian machine (`struct MDB_page`, `MDB_node` and
`MDB_meta` of its mdb.c).
"""

from inspect import isfunction
from mmap import ACCESS_READ, mmap
from pathlib import Path
from struct import Struct
from typing import NamedTuple

from pykvd.mvcc.errors import StoreDamagedError

_PAGE = Struct("<QHHHH")  # number, padding, kind, end of the pointers, begin of the nodes
_NODE = Struct("<IHH")  # size of the data, flags, size of the key
_META = Struct("<II16x")  # magic, version
_TREE = Struct("<IHHQQQQQ")  # page size, flags, depth, branch, leaf, overflow pages, entries, root
_END = Struct("<QQ")  # last page, transaction
_NUMBER = Struct("<Q")
_PAGES = Struct("<12xI")

_MAGIC, _VERSION = 0xBEEFC0DE, 1
_BRANCH, _LEAF, _OVERFLOW, _META_PAGE = 1, 2, 4, 8
_BIG, _TABLE = 1, 2
_NO_PAGE = (1 << 64) - 1
_HEAD = _PAGE.size
_META_BYTES = _HEAD + _META.size + 2 * _TREE.size + _END.size


class _Meta(NamedTuple):
    """The content of one of the two first pages; that of the later transaction is valid."""

    transaction: int
    last_page: int
    page_size: int
    roots: tuple[int, int]
    entries: int
    """Of the tree of tables."""


def check_pages(file: Path, size: int | None = None) -> None:
    """Check a data file that no process writes to. Raises StoreDamagedError, OSError.

    Only the first `size` bytes are the data, if something else follows them.
    """
    with file.open("rb") as source:
        size = source.seek(0, 2) if size is None else size
        if size < _META_BYTES:
            raise StoreDamagedError(file, 0, "the file is cut short: its first page is missing")
        with mmap(source.fileno(), 0, access=ACCESS_READ) as content:
            _Walk(file, content, size).check()


def _fits(page: bytes, node: int, room: int) -> bool:
    """Whether the record at `node` has no flags and ends within its page.

    Compiled, reading single bytes takes a quarter of the time of unpacking; interpreted, twice it.
    """
    if page[node + 2] or page[node + 3] or page[node + 4] or page[node + 5]:
        return False
    return node + page[node] + page[node + 6] + 256 * (page[node + 1] + page[node + 7]) <= room


class _Walk:
    """One pass over the trees of a file."""

    def __init__(self, file: Path, content: mmap, size: int) -> None:
        self._file = file
        self._content = content
        self._size = size
        self._page_size = 0
        self._last = 0
        #: Entries of all trees: those in their leaves, and as many as the trees say they have.
        self._found = self._expected = 0

    def check(self) -> None:
        """Check everything that can be reached from the newest meta page."""
        first = self._meta(0)
        self._page_size = first.page_size
        meta = max(first, self._meta(first.page_size))
        self._last = meta.last_page
        left = self._last + 1
        free, tables = meta.roots
        left = self._tree(free, left)
        self._found, self._expected = 0, meta.entries
        self._tree(tables, left)
        if self._found != self._expected:
            reason = f"its pages have {self._found} entries instead of {self._expected}"
            raise StoreDamagedError(self._file, -1, reason)

    def _tree(self, root: int, left: int) -> int:
        """Check the pages below a root, at most `left`; returns how many are left."""
        pages = [] if root == _NO_PAGE else [root]
        while pages:
            number = pages.pop()
            left -= 1
            if left < 0:
                raise self._damage(number, "its pages refer to each other in a cycle")
            pages += self._page(number)
        return left

    def _damage(self, number: int, reason: str) -> StoreDamagedError:
        return StoreDamagedError(self._file, number * self._page_size, reason)

    def _meta(self, offset: int) -> _Meta:
        if offset + _META_BYTES > self._size:
            raise StoreDamagedError(self._file, offset, "the file is cut short")
        _, _, kind, _, _ = _PAGE.unpack_from(self._content, offset)
        magic, version = _META.unpack_from(self._content, offset + _HEAD)
        if not kind & _META_PAGE or (magic, version) != (_MAGIC, _VERSION):
            raise StoreDamagedError(self._file, offset, "this is not the head of an LMDB file")
        trees = offset + _HEAD + _META.size
        free, main = (_TREE.unpack_from(self._content, trees + i * _TREE.size) for i in (0, 1))
        last, transaction = _END.unpack_from(self._content, trees + 2 * _TREE.size)
        size = free[0]
        if not 512 <= size <= 1 << 16 or size & (size - 1):
            raise StoreDamagedError(self._file, offset, f"it says that pages have {size} bytes")
        return _Meta(transaction, last, size, (free[7], main[7]), main[6])

    def _head(self, number: int) -> tuple[int, int, int]:
        """Kind and bounds of a page."""
        if number > self._last:
            raise self._damage(number, f"page {number} is in use, but the last one is {self._last}")
        offset = number * self._page_size
        if offset + self._page_size > self._size:
            raise self._damage(
                number, f"the file is cut short: it ends at byte {self._size}, in or before a page"
            )
        stored, _, kind, lower, upper = _PAGE.unpack_from(self._content, offset)
        if stored != number:
            raise self._damage(number, f"this should be page {number}, and says it is {stored}")
        return kind, lower, upper

    def _page(self, number: int) -> list[int]:
        """Check a page of a tree; the pages that it refers to."""
        kind, lower, upper = self._head(number)
        size, start = self._page_size, number * self._page_size
        page = self._content[start : start + size]
        if not _HEAD <= lower <= upper <= size or lower % 2 or kind not in (_BRANCH, _LEAF):
            raise self._damage(number, f"the head of page {number} is damaged")
        nodes: list[int] = memoryview(page)[_HEAD:lower].cast("H").tolist()
        room = size - _NODE.size
        if nodes and not (upper <= min(nodes) and max(nodes) <= room):
            raise self._damage(number, f"the pointers of page {number} are damaged")
        unpack = _NODE.unpack_from
        if kind & _BRANCH:
            found = (unpack(page, node) for node in nodes)
            return [low | flags << 32 for low, flags, _ in found]
        self._found += len(nodes)
        further: list[int] = []
        compiled = not isfunction(_fits)
        # The one loop that runs for every record of a store.
        for node in nodes:
            if compiled and _fits(page, node, room):
                continue
            length, flags, key = unpack(page, node)
            if flags:
                further += self._special(number, node + _NODE.size + key, flags, length)
            elif node + key + length > room:
                raise self._damage(number, f"a record of page {number} is longer than the page")
        return further

    def _special(self, number: int, end: int, flags: int, length: int) -> list[int]:
        """Check a record with data on separate pages, or one that is a table."""
        at = number * self._page_size + end
        width = _TREE.size if flags == _TABLE else _NUMBER.size
        if flags not in (_BIG, _TABLE) or end + width > self._page_size:
            raise self._damage(number, f"a record of page {number} is damaged")
        if flags == _TABLE:
            *_, entries, root = _TREE.unpack_from(self._content, at)
            self._expected += entries
            return [] if root == _NO_PAGE else [root]
        (first,) = _NUMBER.unpack_from(self._content, at)
        kind, _, _ = self._head(first)
        (count,) = _PAGES.unpack_from(self._content, first * self._page_size)
        if not kind & _OVERFLOW or count * self._page_size < _HEAD + length:
            raise self._damage(first, f"the head of page {first} is damaged")
        if (first + count) * self._page_size > self._size or first + count > self._last + 1:
            raise self._damage(first, f"the file is cut short: it ends at byte {self._size}")
        return []
