"""The layout of a data file's pages: reading and writing one of them, without checks across pages.

The format is that of LMDB 0.9 on a 64-bit little-endian machine (`struct MDB_page`, `MDB_node`,
`MDB_db` and `MDB_meta` of its mdb.c).
"""

import os
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from pykvd.common.system import check_machine
from pykvd.store.mvcc.errors import StoreCutShortError, StoreDamagedError

# The header of a branch or leaf page: page number, padding, kind, end of the pointers, start of the
# nodes.
PAGE: Final = Struct("<QHHHH")
# The header of an entry in a page: size of the data, flags, size of the key.
NODE: Final = Struct("<IHH")
# The header of a large value's first page: page number, padding, kind, count of pages.
OVERFLOW_PAGE: Final = Struct("<QHHI")
# The start of a meta page's content: magic number, format version, size of the memory map.
_META: Final = Struct("<II8xQ")
# LMDB's description of one B+ tree, with the fields of `Tree`.
TREE: Final = Struct("<IHHQQQQQ")
# The end of a meta page's content: number of the file's last page, transaction id.
_END: Final = Struct("<QQ")
NUMBER: Final = Struct("<Q")

_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
BRANCH = 1
LEAF = 2
OVERFLOW = 4
_META_PAGE = 8
BIG_VALUE = 1
TABLE_VALUE = 2
#: The flags that LMDB sets on the free list's tree: its keys are integers, and the file may have
#: been opened without a directory of its own.
INTEGER_KEYS = 8
NO_SUBDIR = 0x4000
NO_PAGE: Final = (1 << 64) - 1
HEAD_BYTES: Final = PAGE.size
_META_BYTES: Final = HEAD_BYTES + _META.size + 2 * TREE.size + _END.size
KEY_BYTES_MAX: Final = 511

#: The number of meta pages at the start of an LMDB file; they belong to no table.
META_PAGES: Final = 2
PAGE_BYTES_MAX: Final = 1 << 16
PAGE_SIZES: Final = tuple(PAGE_BYTES_MAX >> shift for shift in range(8))

#: A batch of records, as parallel lists of ids and values.
Records = tuple[list[int], list[bytes]]


class Tree(NamedTuple):
    """LMDB's stored description of one B+ tree: its root page, depth and counters."""

    padding: int
    """Zero; the free list keeps the page size here."""
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int


EMPTY_TREE: Final = Tree(0, 0, 0, 0, 0, 0, 0, NO_PAGE)


class Meta(NamedTuple):
    """The content of an LMDB meta page; of a file's two, the later transaction's is current."""

    transaction: int
    last_page: int
    page_size: int
    free: Tree
    tables: Tree


def read_meta(file: Path, descriptor: int, offset: int) -> Meta:
    """The meta page at an offset. Raises StoreDamagedError, OSError."""
    page = os.pread(descriptor, _META_BYTES, offset)
    if len(page) < _META_BYTES:
        raise StoreCutShortError(file, offset, "the file is cut short: it ends in its head")
    _, _, kind, _, _ = PAGE.unpack_from(page)
    magic, version, _ = _META.unpack_from(page, HEAD_BYTES)
    if not kind & _META_PAGE or (magic, version) != (_MAGIC, _VERSION):
        raise StoreDamagedError(file, offset, "this is not the head of an LMDB file")
    trees = HEAD_BYTES + _META.size
    size = TREE.unpack_from(page, trees)[0]
    if size not in PAGE_SIZES:
        raise StoreDamagedError(file, offset, f"it says that pages have {size} bytes")
    last, transaction = _END.unpack_from(page, trees + 2 * TREE.size)
    return Meta(transaction, last, size, tree_at(page, trees), tree_at(page, trees + TREE.size))


def current_meta(file: Path, descriptor: int) -> Meta:
    """The meta page that LMDB will use. Raises StoreDamagedError, OSError."""
    # Check the machine's architecture first; on an unsupported one an intact file would be reported
    # as corrupt.
    check_machine()
    even = read_meta(file, descriptor, 0)
    odd = read_meta(file, descriptor, even.page_size)
    # Commits write the two meta pages alternately, and LMDB finds the current page by the parity of
    # its transaction id.
    in_turn = not even.transaction % 2 and abs(even.transaction - odd.transaction) == 1
    if even.page_size != odd.page_size or not (in_turn or even.transaction == odd.transaction == 0):
        raise StoreDamagedError(file, 0, "its two meta pages do not fit each other")
    return odd if odd.transaction > even.transaction else even


def pointers(page: bytes) -> list[int]:
    """The offsets that the head of a page gives for its entries."""
    return memoryview(page)[HEAD_BYTES : page[12] + 256 * page[13]].cast("H").tolist()


def children_of(page: bytes, flags: int = 0) -> list[tuple[bytes, int]]:
    """The keys of a branch, each with the number of the page below it."""
    return [
        (key_at(page, node, flags), int.from_bytes(page[node : node + 6], "little"))
        for node in pointers(page)
    ]


def pages_of(tree: Tree) -> int:
    """The number of pages that a tree says it has."""
    return tree.branch_pages + tree.leaf_pages + tree.overflow_pages


def overflow_head(number: int, pages: int) -> bytes:
    """Encode the page header that precedes a large value on its own overflow pages."""
    return OVERFLOW_PAGE.pack(number, 0, OVERFLOW, pages)


def first_pages(page_size: int, trees: dict[str, Tree]) -> bytes:
    """The meta pages and the list of tables, for a file with these trees and no free pages."""
    offsets = b""
    nodes = b""
    for name in sorted(trees):
        node = (
            NODE.pack(TREE.size, TABLE_VALUE, len(name)) + name.encode() + TREE.pack(*trees[name])
        )
        nodes = node + bytes(len(node) % 2) + nodes
        offsets += (page_size - len(nodes)).to_bytes(2, "little")
    upper = page_size - len(nodes)
    leaf = PAGE.pack(META_PAGES, 0, LEAF, HEAD_BYTES + len(offsets), upper) + offsets
    last = META_PAGES + sum(map(pages_of, trees.values()))
    head = _META.pack(_MAGIC, _VERSION, (last + 1) * page_size)
    head += TREE.pack(page_size, INTEGER_KEYS, 0, 0, 0, 0, 0, NO_PAGE)
    even = TREE.pack(*EMPTY_TREE) + _END.pack(META_PAGES - 1, 0)
    odd = TREE.pack(0, 0, 1, 0, 1, 0, len(trees), META_PAGES) + _END.pack(last, 1)
    metas = [
        (PAGE.pack(number, 0, _META_PAGE, 0, 0) + head + rest).ljust(page_size, b"\0")
        for number, rest in enumerate([even, odd])
    ]
    return b"".join(metas) + leaf.ljust(upper, b"\0") + nodes


def span_of(leaf: bytes, flags: int) -> tuple[bytes, bytes, int]:
    """The first and the last key of a leaf, and the number of its entries."""
    end = leaf[12] + 256 * leaf[13]
    first = key_at(leaf, leaf[HEAD_BYTES] + 256 * leaf[HEAD_BYTES + 1], flags)
    return first, key_at(leaf, leaf[end - 2] + 256 * leaf[end - 1], flags), (end - HEAD_BYTES) // 2


def key_at(page: bytes, node: int, flags: int) -> bytes:
    """The key of an entry, in bytes that sort as its tree sorts it."""
    start = node + NODE.size
    if start > len(page):
        return b""
    key = page[start : start + page[start - 2] + 256 * page[start - 1]]
    return key[::-1] if flags else key


def tree_at(content: bytes, offset: int) -> Tree:
    """The description of a tree at an offset."""
    return Tree(*TREE.unpack_from(content, offset))
