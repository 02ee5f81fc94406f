"""Checks the pages of a data file before LMDB reads them, and reads all records on the way.

LMDB maps the file and trusts its content: a truncated file, or a flipped bit in the head of a page,
can crash the process. This module visits all used pages and checks the values that LMDB relies on
(numbers, kinds and bounds). Checking a record finds its id and its value, so a start takes them
from here and needs no second pass with a cursor. `lmdb.verify` knows more rules and takes longer
than a whole start.

The format is that of LMDB 0.9 on a 64-bit little-endian machine (`struct MDB_page`, `MDB_node` and
`MDB_meta` of its mdb.c).
"""

import os
from collections.abc import Iterator
from inspect import isfunction
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from pykvd.common.system import check_machine
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.record import ID_BYTES

_PAGE: Final = Struct("<QHHHH")  # number, padding, kind, end of the pointers, begin of the nodes
_NODE: Final = Struct("<IHH")  # size of the data, flags, size of the key
_META: Final = Struct("<II16x")  # magic, version
# page size, flags, depth, branch, leaf, overflow pages, entries, root
_TREE: Final = Struct("<IHHQQQQQ")
_END: Final = Struct("<QQ")  # last page, transaction
_NUMBER: Final = Struct("<Q")
#: A node with an id: two bytes of its size, ten that most records share, and the rest of the id.
_RECORD: Final = Struct(">BB10sQ")
#: Those ten bytes: a size below 64 kB, no flags, the size of an id, and a revision below 2 ** 32.
_USUAL: Final = _NODE.pack(0, 0, ID_BYTES)[2:] + bytes(4)

_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
_BRANCH, _LEAF, _OVERFLOW, _META_PAGE = 1, 2, 4, 8
_BIG, _TABLE = 1, 2
_NO_PAGE: Final = (1 << 64) - 1
_HEAD: Final = _PAGE.size
_META_BYTES: Final = _HEAD + _META.size + 2 * _TREE.size + _END.size
_RECORDS: Final = b"kv"
#: A leaf may point to 200 MB of values: they are read in parts that fit the CPU's cache.
_PART_BYTES: Final = 256 << 10

#: Ids and values.
Records = tuple[list[int], list[bytes]]


class _Tree(NamedTuple):
    """The root of a tree, and how many entries its leaves should have."""

    root: int
    entries: int


class _Meta(NamedTuple):
    """One of the two meta pages; the one with the later transaction is current."""

    transaction: int
    last_page: int
    page_size: int
    free: _Tree
    tables: _Tree


def check_pages(file: Path, size: int | None = None) -> None:
    """Check a data file that no process writes to. Raises StoreDamagedError, OSError.

    Only the first `size` bytes are the data, if something else follows them.
    """
    for _ in read_records(file, 1, size):
        pass


def check_tables(file: Path) -> None:
    """As `check_pages`, without the records: `read_records` must run before LMDB reads one."""
    with file.open("rb") as source:
        _Walk(file, source.fileno(), None).check_tables()


def read_records(file: Path, together: int, size: int | None = None) -> Iterator[Records]:
    """As `check_pages`, and yield the ids and values of all records, ascending.

    A batch ends with the page that brings it to `together` records, or sooner if they are large.
    """
    with file.open("rb") as source:
        walk = _Walk(file, source.fileno(), size)
        yield from walk.records(walk.check_tables(), together)


def _usual_by_struct(page: bytes) -> Records | None:
    """The records of a leaf; None unless all are sound, small, and have the usual ids."""
    _, _, _, lower, upper = _PAGE.unpack_from(page)
    unpack, body = _RECORD.unpack_from, page[_RECORD.size :]
    room = len(body)
    ids: list[int] = []
    values: list[bytes] = []
    for node in memoryview(page)[_HEAD:lower].cast("H").tolist():
        if node < upper or node > room:
            return None
        low, high, shape, record_id = unpack(page, node)
        end = node + (low + 256 * high)
        if shape != _USUAL or end > room:
            return None
        ids.append(record_id)
        values.append(body[node:end])
    return ids, values


def _usual_by_byte(page: bytes) -> Records | None:
    """The same for the compiled build, in half the time; interpreted it takes four times longer."""
    lower, upper = page[12] + 256 * page[13], page[14] + 256 * page[15]
    ids: list[int] = []
    values: list[bytes] = []
    for pointer in range(_HEAD, lower, 2):
        node = page[pointer] + 256 * page[pointer + 1]
        start = node + 20
        if node < upper or start > len(page):
            return None
        end = start + page[node] + 256 * page[node + 1]
        others = page[node + 2] | page[node + 3] | page[node + 4] | page[node + 5] | page[node + 7]
        others |= page[node + 8] | page[node + 9] | page[node + 10] | page[node + 11]
        if others or page[node + 6] != ID_BYTES or end > len(page):
            return None
        record_id = 0
        for at in range(node + 12, start):
            record_id = record_id << 8 | page[at]
        ids.append(record_id)
        values.append(page[start:end])
    return ids, values


class _Walk:
    """One pass over the trees of a file."""

    def __init__(self, file: Path, descriptor: int, size: int | None) -> None:
        check_machine()  # otherwise an intact file would be reported as corrupt
        self._file = file
        self._descriptor = descriptor
        self._size = os.fstat(descriptor).st_size if size is None else size
        if self._size < _META_BYTES:
            raise StoreDamagedError(file, 0, "the file is cut short: its first page is missing")
        first = self._read_meta(0)
        self._meta = max(first, self._read_meta(first.page_size))
        self._page_size = first.page_size
        #: Pages that may still be visited; only a cycle leads to more.
        self._left = self._meta.last_page + 1

    def check_tables(self) -> _Tree:
        """Check everything but what is below the root of the records; returns their tree."""
        self._check_tree(self._meta.free)
        records = _Tree(_NO_PAGE, 0)
        tables = self._check_tree(self._meta.tables)
        while tables:
            name, tree = tables.pop()
            if name == _RECORDS:
                records = tree
            else:
                tables += self._check_tree(tree)
        if records.root != _NO_PAGE:
            self._page(records.root)  # LMDB reads it for the size of the table
        return records

    def records(self, tree: _Tree, together: int) -> Iterator[Records]:
        """Check and read the tree of the records."""
        usual = _usual_by_struct if isfunction(_usual_by_byte) else _usual_by_byte
        ids: list[int] = []
        values: list[bytes] = []
        size = 0
        for number, page in self._leaves(tree):
            whole = usual(page)
            for found in [whole] if whole else self._any_records(number, page):
                ids += found[0]
                values += found[1]
                size += 0 if whole else sum(map(len, found[1]))
                if len(ids) >= together or size >= _PART_BYTES:
                    yield ids, values
                    ids, values, size = [], [], 0
        if ids:
            yield ids, values

    def _any_records(self, number: int, page: bytes) -> Iterator[Records]:
        """The records of a leaf, in parts if their values are large; raises for corrupt ones."""
        ids: list[int] = []
        values: list[bytes] = []
        size = 0
        for node in self._nodes(number, page):
            flags, key, value = self._entry(number, page, node)
            if flags == _TABLE or len(key) != ID_BYTES:
                raise self._corruption(number, f"a record of page {number} is damaged")
            ids.append(int.from_bytes(key))
            values.append(value)
            size += len(value)
            if size >= _PART_BYTES:
                yield ids, values
                ids, values, size = [], [], 0
        yield ids, values

    def _check_tree(self, tree: _Tree) -> list[tuple[bytes, _Tree]]:
        """Check a tree; returns those of its entries that are tables."""
        tables = []
        for number, page in self._leaves(tree):
            for node in self._nodes(number, page):
                flags, key, value = self._entry(number, page, node)
                if flags == _TABLE:
                    tables.append((key, _tree_at(value, 0)))
        return tables

    def _leaves(self, tree: _Tree) -> Iterator[tuple[int, bytes]]:
        """The numbers and contents of the leaves of a tree, in order."""
        pages = [] if tree.root == _NO_PAGE else [tree.root]
        found = 0
        while pages:
            number = pages.pop()
            kind, entries, page = self._page(number)
            if kind == _LEAF:
                found += entries
                yield number, page
            else:
                nodes = self._nodes(number, page)
                children = [_NODE.unpack_from(page, node) for node in reversed(nodes)]
                pages += [low | high << 32 for low, high, _ in children]
        if found != tree.entries:
            reason = f"its pages have {found} entries instead of {tree.entries}"
            raise StoreDamagedError(self._file, -1, reason)

    def _corruption(self, number: int, reason: str) -> StoreDamagedError:
        return StoreDamagedError(self._file, number * self._page_size, reason)

    def _read_meta(self, offset: int) -> _Meta:
        if offset + _META_BYTES > self._size:
            raise StoreDamagedError(self._file, offset, "the file is cut short")
        page = os.pread(self._descriptor, _META_BYTES, offset)
        _, _, kind, _, _ = _PAGE.unpack_from(page)
        magic, version = _META.unpack_from(page, _HEAD)
        if not kind & _META_PAGE or (magic, version) != (_MAGIC, _VERSION):
            raise StoreDamagedError(self._file, offset, "this is not the head of an LMDB file")
        trees = _HEAD + _META.size
        size = _TREE.unpack_from(page, trees)[0]
        if not 512 <= size <= 1 << 16 or size & (size - 1):
            raise StoreDamagedError(self._file, offset, f"it says that pages have {size} bytes")
        last, transaction = _END.unpack_from(page, trees + 2 * _TREE.size)
        free, tables = _tree_at(page, trees), _tree_at(page, trees + _TREE.size)
        return _Meta(transaction, last, size, free, tables)

    def _read(self, number: int, size: int) -> bytes:
        """Read up to `size` bytes from a page; check that it is in the file and has its number."""
        last, offset = self._meta.last_page, number * self._page_size
        if number > last:
            raise self._corruption(number, f"page {number} is in use, but the last one is {last}")
        if offset + self._page_size > self._size:
            raise self._corruption(
                number, f"the file is cut short: it ends at byte {self._size}, in or before a page"
            )
        page = os.pread(self._descriptor, min(size, self._size - offset), offset)
        (stored,) = _NUMBER.unpack_from(page)
        if stored != number:
            raise self._corruption(number, f"this should be page {number}, and says it is {stored}")
        return page

    def _page(self, number: int) -> tuple[int, int, bytes]:
        """Kind, number of entries and content of a page of a tree."""
        self._left -= 1
        if self._left < 0:
            raise self._corruption(number, "its pages refer to each other in a cycle")
        page = self._read(number, self._page_size)
        _, _, kind, lower, upper = _PAGE.unpack_from(page)
        if not _HEAD <= lower <= upper <= len(page) or lower % 2 or kind not in (_BRANCH, _LEAF):
            raise self._corruption(number, f"the head of page {number} is damaged")
        return kind, (lower - _HEAD) // 2, page

    def _nodes(self, number: int, page: bytes) -> list[int]:
        """The offsets of the entries of a page."""
        _, _, _, lower, upper = _PAGE.unpack_from(page)
        nodes: list[int] = memoryview(page)[_HEAD:lower].cast("H").tolist()
        if nodes and not (upper <= min(nodes) and max(nodes) + _NODE.size <= len(page)):
            raise self._corruption(number, f"the pointers of page {number} are damaged")
        return nodes

    def _entry(self, number: int, page: bytes, node: int) -> tuple[int, bytes, bytes]:
        """Flags, key and value of an entry of a leaf."""
        length, flags, key_size = _NODE.unpack_from(page, node)
        start = node + _NODE.size + key_size
        end = start + (_NUMBER.size if flags == _BIG else _TREE.size if flags else length)
        if flags not in (0, _BIG, _TABLE) or (flags and end > len(page)):
            raise self._corruption(number, f"a record of page {number} is damaged")
        if end > len(page):
            raise self._corruption(number, f"a record of page {number} is longer than the page")
        value = page[start:end]
        if flags == _BIG:
            value = self._big_value(_NUMBER.unpack(value)[0], length)
        return flags, page[node + _NODE.size : start], value

    def _big_value(self, first: int, length: int) -> bytes:
        """A value that has pages of its own."""
        # A corrupt length must not decide how much memory is taken.
        page = self._read(first, _HEAD + (length if length <= _PART_BYTES else 0))
        _, _, kind, low, high = _PAGE.unpack_from(page)
        count = low | high << 16
        if not kind & _OVERFLOW or count * self._page_size < _HEAD + length:
            raise self._corruption(first, f"the head of page {first} is damaged")
        end = first + count
        if end * self._page_size > self._size or end > self._meta.last_page + 1:
            raise self._corruption(first, f"the file is cut short: it ends at byte {self._size}")
        if length <= _PART_BYTES:
            return page[_HEAD:]
        return os.pread(self._descriptor, length, first * self._page_size + _HEAD)


def _tree_at(content: bytes, offset: int) -> _Tree:
    entries, root = _TREE.unpack_from(content, offset)[-2:]
    return _Tree(root, entries)
