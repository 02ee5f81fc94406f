"""Makes a compacted data file from the pages of another, while those are read and checked.

So a copy takes one pass, and has the very bytes that were checked. Free pages are left out, and
unused space in the others is zero.

The order of the pages lets a receiver check them as they arrive: the list of tables, the small
tables, the records. In each tree a page follows those that it points to.
"""

from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final

from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import (
    META_PAGES,
    NUMBER,
    PAGE,
    Meta,
    Tree,
    first_pages,
    overflow_head,
    pages_of,
    pointers,
)
from pykvd.store.mvcc.integrity.pages import FilePages
from pykvd.store.mvcc.integrity.verify import CHECKED_TOGETHER, check_tables, checked
from pykvd.store.mvcc.tables import RECORD_TABLE, SMALL_TABLES

#: The child's page number in an entry of a branch page, as its low 32 and its high 16 bits.
_CHILD: Final = Struct("<IH")


def copy_of(file: Path, descriptor: int, size: int, meta: Meta) -> Iterator[bytes]:
    """Yield a compacted data file with the state that `meta` describes, in pieces.

    The pieces are known to be valid only once the last is yielded. The state's pages must not
    change meanwhile. Raises StoreDamagedError, OSError.
    """
    pages = FilePages(file, descriptor, size, meta)
    trees = pages.tables()
    if sum(map(pages_of, trees.values())) > size // meta.page_size:
        raise StoreDamagedError(file, -1, "its trees count more pages than it has")
    yield first_pages(meta.page_size, _placed(trees))
    pages.copy = copy = _Copy(meta.page_size)
    entries = check_tables(file, pages, trees)
    tree = trees[RECORD_TABLE]
    for _ in checked(
        file, pages.records(tree, CHECKED_TOGETHER), entries, tree.entries, opened=False
    ):
        yield copy.take()
    yield copy.take()


def _placed(trees: dict[str, Tree]) -> dict[str, Tree]:
    """Return the tables' B+ trees with the root page numbers that they get in the copy.

    The trees are in the order in which they are checked.
    """
    placed = {}
    last = META_PAGES
    for name in filter(trees.__contains__, (*SMALL_TABLES, RECORD_TABLE)):
        tree = trees[name]
        last += pages_of(tree)
        placed[name] = tree._replace(root=last) if pages_of(tree) else tree
    return placed


class _Copy:
    """Collects the pages of a compacted copy, and gives them their new page numbers.

    It implements `pages.Copy`.
    """

    def __init__(self, page_size: int) -> None:
        self._page_size = page_size
        self._next = META_PAGES + 1
        self._pieces: list[bytes | bytearray | memoryview] = []
        #: The branch pages above the current leaf, each with the offsets of its entries whose child
        #: page has no new number yet.
        self._branches: list[tuple[bytearray, list[int]]] = []
        #: For each large value of the current leaf: the offset of its pointer in the leaf, and the
        #: value's first page in the copy.
        self._values: list[tuple[int, int]] = []

    def take(self) -> bytes:
        """Return the bytes of the pages that were copied since the last call."""
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)

    def branch(self, page: bytes) -> None:
        self._branches.append((bytearray(page), pointers(page)[::-1]))

    def value(self, pointer: int, value: memoryview, pages: int) -> None:
        head = overflow_head(self._next, pages)
        self._pieces += (head, value, bytes(pages * self._page_size - len(head) - len(value)))
        self._values.append((pointer, self._next))
        self._next += pages

    def leaf(self, page: bytes) -> None:
        leaf = bytearray(page)
        for pointer, first in self._values:
            leaf[pointer : pointer + 8] = first.to_bytes(8, "little")
        self._values.clear()
        self._add(leaf)
        # Point the lowest unfinished branch page to the page just added. A branch that thereby has
        # all its children is added too, and so on upwards.
        while self._branches:
            branch, waiting = self._branches[-1]
            number = self._next - 1
            _CHILD.pack_into(branch, waiting.pop(), number & 0xFFFFFFFF, number >> 32)
            if waiting:
                return
            self._add(self._branches.pop()[0])

    def _add(self, page: bytearray) -> None:
        """Add a page of a tree."""
        NUMBER.pack_into(page, 0, self._next)
        _, _, _, lower, upper = PAGE.unpack_from(page)
        # Zero the page's unused space, which may still hold the bytes of removed entries.
        page[lower:upper] = bytes(upper - lower)
        self._pieces.append(page)
        self._next += 1
