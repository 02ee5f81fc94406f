"""Reads a data file without LMDB, and checks all that LMDB would rely on.

LMDB maps the file and trusts its content: a flipped bit in the head of a page can crash the
process, one in the list of free pages makes it overwrite records, and one in a counter cuts copies
short. So every page must be accounted for exactly once, as a page of a tree, of a large value or
of the free list; keys must be in order, and the counters of each tree must be right.

Checking a record finds its id and its value, so a start takes them from here and needs no second
pass with a cursor. `verify.py` compares what is read here with its checksums.
"""

import os
from collections.abc import Callable, Iterator
from itertools import repeat
from operator import lt
from pathlib import Path
from struct import Struct
from struct import error as StructError  # noqa: N812
from typing import Final, Protocol

from pykvd.store.mvcc.errors import StoreCutShortError, StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import (
    BIG_VALUE,
    BRANCH,
    HEAD_BYTES,
    INTEGER_KEYS,
    KEY_BYTES_MAX,
    LEAF,
    META_PAGES,
    NO_PAGE,
    NO_SUBDIR,
    NODE,
    NUMBER,
    OVERFLOW,
    OVERFLOW_PAGE,
    PAGE,
    TABLE_VALUE,
    TREE,
    Meta,
    Records,
    Tree,
    key_at,
    pages_of,
    pointers,
    span_of,
    tree_at,
)
from pykvd.store.mvcc.record import ID_BYTES

#: The most levels that a cursor of LMDB can descend.
_DEPTH_MAX: Final = 32
#: Records are read in parts that fit the CPU's cache; one leaf may point to 200 MB of values.
_PART_BYTES: Final = 256 << 10
#: Two reads of the file count as consecutive, so that read-ahead applies, if the gap between them
#: is at most this many bytes.
_NEAR_BYTES: Final = 32 << 10
#: The head of a record's entry: size of the value, kind (flags and size of the key), key.
_RECORD: Final = Struct(f"<II{ID_BYTES}s")
#: The `kind` field of a record's entry: _SMALL if the value is in the leaf page, _LARGE if the
#: value has pages of its own.
_SMALL: Final = ID_BYTES << 16
_LARGE: Final = _SMALL | BIG_VALUE
#: Where the key and the value begin in a record's entry.
_KEY_AT: Final = NODE.size
_VALUE_AT: Final = _RECORD.size

#: A leaf page's number and content, and the lower and upper bounds that its parents set for its
#: keys; b"" means unbounded.
_Leaf = tuple[int, bytes, bytes, bytes]


class Copy(Protocol):
    """Receives a file's pages as `FilePages` reads them; each branch comes before its children."""

    def branch(self, page: bytes) -> None:
        """Receive a branch page."""

    def value(self, pointer: int, value: memoryview, pages: int) -> None:
        """Receive a value from overflow pages; the next leaf points to it at offset `pointer`."""

    def leaf(self, page: bytes) -> None:
        """Receive a leaf page."""


class FilePages:
    """Reads and checks the pages of an LMDB file in one pass; each page may be read once.

    Nothing may write to the file. Only the first `size` bytes are the data. All methods raise
    StoreDamagedError and OSError.
    """

    def __init__(self, file: Path, descriptor: int, size: int, meta: Meta) -> None:
        self._file = file
        self._descriptor = descriptor
        self._size = size
        self._meta = meta
        self.page_size = meta.page_size
        if size < META_PAGES * meta.page_size:
            raise StoreCutShortError(file, 0, "the file is cut short: it ends in its head")
        if meta.last_page < META_PAGES - 1:
            raise StoreDamagedError(file, 0, f"it says that its last page is {meta.last_page}")
        #: One byte for each page in the file, set once the page is found in a tree or in the free
        #: list.
        self._seen = bytearray(min(meta.last_page + 1, size // meta.page_size))
        #: The numbers of free pages that lie beyond the end of the file, because LMDB has never
        #: written them.
        self._unwritten: set[int] = set()
        #: The counts of entries, and of large values' pages, found so far in the tree that is being
        #: read.
        self._entries = self._overflow_pages = 0
        #: The read-ahead buffer: the bytes that were read last, their offset in the file, and how
        #: many of them were used.
        self._window = b""
        self._window_offset = self._window_used = 0
        #: How many bytes of the read-ahead buffer were used when a read last missed it. If that is
        #: unchanged at the next miss, the buffer is replaced.
        self._used_at_miss = 0
        #: If the caller sets this, it receives the pages of all trees that are read from then on.
        self.copy: Copy | None = None
        #: Set by the caller for a file that is still being received: waits until the file has the
        #: given size, and returns its present size.
        self.wait: Callable[[int], int] | None = None
        self._claim(0, META_PAGES)

    # The methods below read and check whole B+ trees.

    def tables(self) -> dict[str, Tree]:
        """The trees of the tables, by name."""
        found = {}
        for number, page, low, high in self._leaves(self._meta.tables, 0):
            for node in self._ordered_nodes(number, page, 0, low, high):
                length, flags, _ = NODE.unpack_from(page, node)
                if flags != TABLE_VALUE or length != TREE.size:
                    raise self._corruption(number, f"a table in page {number} is damaged")
                key = key_at(page, node, 0)
                found[key.decode("latin-1")] = tree_at(page, node + NODE.size + len(key))
        return found

    def entries(self, tree: Tree, flags: int = 0) -> list[tuple[bytes, bytes]]:
        """The keys and values of a small table, whose tree must have these flags."""
        return [
            self.entry(number, page, node)
            for number, page, low, high in self._leaves(tree, flags)
            for node in self._ordered_nodes(number, page, flags, low, high)
        ]

    def read_free_list(self) -> None:
        """Account for the free pages: lists of their numbers, by the commit that freed them."""
        meta = self._meta
        entries = self.entries(meta.free, INTEGER_KEYS | meta.free.flags & NO_SUBDIR)
        commit = meta.transaction
        for key, value in entries:
            commit = int.from_bytes(key, "little")
            if len(key) != NUMBER.size or not commit or not value or len(value) % NUMBER.size:
                raise self._corruption(meta.free.root, "its list of free pages is damaged")
            numbers: list[int] = memoryview(value).cast("Q").tolist()
            free = numbers[1 : 1 + numbers[0]]
            if len(free) != numbers[0] or free != sorted(free, reverse=True):
                raise self._corruption(meta.free.root, "its list of free pages is damaged")
            for number in free:
                self._claim_free(number)
        # The newest entry of the free list must be from the last commit, because each commit frees
        # a page, if only that of the list of tables.
        if commit != meta.transaction:
            reason = f"its free pages are those of commit {commit}, not {meta.transaction}"
            raise self._corruption(meta.free.root, reason)

    def records(self, tree: Tree, together: int) -> Iterator[Records]:
        """Yield all records in ascending batches of ids and raw entries (key and value joined).

        A batch has `together` records and at most a page more, or fewer if they fill `_PART_BYTES`.
        """
        # Most of a file check's time is spent in this loop, so it calls none of our own functions
        # for an ordinary record.
        unpack = _RECORD.unpack_from
        page_size = self.page_size
        keys: list[bytes] = []
        values: list[bytes] = []
        size = 0
        for number, page, low, high in self._record_leaves(tree):
            nodes = pointers(page)
            if page[nodes[0] + _KEY_AT : nodes[0] + _VALUE_AT] < low:
                raise self._out_of_order(number)
            # LMDB fills a page from its end: until it moves entries, each entry ends where the
            # entry before it begins, but for a byte of padding. If the entries are not stacked like
            # that, `_nodes` sorts them to look for gaps.
            previous = b""
            limit = page_size
            is_stacked = True
            for node in nodes:
                try:
                    length, kind, key = unpack(page, node)
                except StructError:
                    raise self._damaged(number, "pointers") from None
                if key <= previous:
                    raise self._out_of_order(number)
                keys.append(previous := key)
                if kind == _SMALL:
                    end = node + _VALUE_AT + length
                    values.append(page[node + _KEY_AT : end])
                else:
                    end = node + _VALUE_AT + NUMBER.size
                    if kind != _LARGE or end > page_size:
                        raise self._corruption(number, f"a record of page {number} is damaged")
                    values.append(key + self._big_value(page, node + _VALUE_AT, length))
                    size += length
                    if size >= _PART_BYTES:
                        yield _taken(keys, values)
                        size = 0
                if end != limit and end + 1 != limit and is_stacked:
                    self._nodes(number, page)
                    is_stacked = False
                limit = node
            if is_stacked and limit != page[14] + 256 * page[15]:
                raise self._damaged(number, "pointers")
            if high and previous >= high:
                raise self._out_of_order(number)
            self._entries += len(nodes)
            size += page_size
            if len(keys) >= together or size >= _PART_BYTES:
                yield _taken(keys, values)
                size = 0
        if keys:
            yield _taken(keys, values)

    def unseen(self) -> list[int]:
        """The pages in the file that are not accounted for yet."""
        return [number for number, seen in enumerate(bytes(self._seen)) if not seen]

    def check_all_seen(self) -> None:
        """Raise if a page is neither in a tree nor in the free list, once all these are read."""
        lost = self._seen.find(0)
        if lost >= 0:
            raise self._corruption(lost, f"page {lost} is neither in use nor free")
        found = len(self._seen) + len(self._unwritten)
        pages = self._meta.last_page + 1
        if found != pages:
            raise StoreDamagedError(self._file, 0, f"it has {found} pages instead of {pages}")

    def _record_leaves(self, tree: Tree) -> Iterator[_Leaf]:
        # Check a file that is still being received in the order of its pages, provided that it ends
        # with the records. Copies made by release 0.3 and older end with the list of tables
        # instead. That list was needed first, so they have fully arrived by now.
        if self.wait is not None and tree.root == self._meta.last_page:
            return self._leaves_as_written(tree)
        return self._leaves(tree, 0)

    def _leaves(self, tree: Tree, flags: int) -> Iterator[_Leaf]:
        """Yield a tree's leaf pages in order, and check the tree's branches and counters.

        The caller reads each leaf's entries, and compares them with the leaf's bounds.
        """
        # The pages still to visit, each as (page number, level in the tree, lower key bound, upper
        # key bound).
        stack = [] if tree.root == NO_PAGE else [(tree.root, 1, b"", b"")]
        branches = leaves = depth = self._entries = self._overflow_pages = 0
        while stack:
            number, level, low, high = stack.pop()
            is_leaf, page = self.page(number)
            if is_leaf != (level == tree.depth) or level > _DEPTH_MAX:
                raise self._corruption(number, f"page {number} is on the wrong level of its tree")
            if not is_leaf:
                branches += 1
                children, bounds = self._children(number, page, flags, low, high)
                stack += list(zip(children, repeat(level + 1), bounds, bounds[1:]))[::-1]
                if self.copy:
                    self.copy.branch(page)
                continue
            leaves += 1
            depth = level
            yield number, page, low, high
            if self.copy:
                self.copy.leaf(page)
        padding = self.page_size if flags else 0
        overflows = self._overflow_pages
        self._compare(
            Tree(padding, flags, depth, branches, leaves, overflows, self._entries, tree.root), tree
        )

    def _leaves_as_written(self, tree: Tree) -> Iterator[_Leaf]:
        """Yield a tree's leaves in file order; each page must follow those that it points to."""
        # The subtrees whose parent branch has not been read yet, each as (root page, depth, first
        # key, last key).
        below: list[tuple[int, int, bytes, bytes]] = []
        branches = leaves = entries = self._overflow_pages = 0
        number = max(tree.root + 1 - pages_of(tree), 0)
        while number <= tree.root:
            _, _, kind, count = OVERFLOW_PAGE.unpack(self._read(number, HEAD_BYTES))
            if kind == OVERFLOW:
                self._window_used += count * self.page_size
                number += max(count, 1)
                continue
            is_leaf, page = self.page(number)
            if is_leaf:
                first, last, count = span_of(page, 0)
                if below and first <= below[-1][3]:
                    raise self._out_of_order(number)
                below.append((number, 1, first, last))
                leaves, entries = leaves + 1, entries + count
                yield number, page, b"", b""
            else:
                branches += 1
                self._join(number, page, below)
            number += 1
        if len(below) != 1 or below[0][1] > _DEPTH_MAX:
            raise self._corruption(tree.root, f"page {tree.root} is not the root of its tree")
        root, depth, _, _ = below[0]
        self._compare(
            Tree(0, 0, depth, branches, leaves, self._overflow_pages, entries, root), tree
        )

    def _join(self, number: int, page: bytes, below: list[tuple[int, int, bytes, bytes]]) -> None:
        """Check a branch page against its child subtrees, and replace them in `below` with it."""
        children, bounds = self._children(number, page, 0, b"", b"")
        trees = below[-len(children) :]
        if [each[0] for each in trees] != children:
            raise self._damaged(number, "entries")
        for (_, depth, first, last), low, high in zip(trees, bounds[:-1], bounds[1:], strict=True):
            if depth != trees[0][1] or first < low or (high and last >= high):
                raise self._out_of_order(number)
        below[-len(children) :] = [(number, trees[0][1] + 1, trees[0][2], trees[-1][3])]

    def _compare(self, found: Tree, tree: Tree) -> None:
        for name, counted, stored in zip(Tree._fields, found, tree, strict=True):
            if counted != stored:
                reason = f"a tree says {name.replace('_', ' ')} {stored}, and has {counted}"
                raise StoreDamagedError(self._file, -1, reason)

    def _children(
        self, number: int, page: bytes, flags: int, low: bytes, high: bytes
    ) -> tuple[list[int], list[bytes]]:
        """The pages below a branch, and the bounds before, between and after their keys."""
        children = []
        bounds = []
        for node in self._nodes(number, page):
            low_bits, high_bits, key_size = NODE.unpack_from(page, node)
            children.append(high_bits << 32 | low_bits)
            key = page[node + _KEY_AT : node + _KEY_AT + key_size]
            bounds.append(key[::-1] if flags else key)
        # LMDB ignores the first key of a branch page, so the parent's lower bound takes its place.
        bounds = [low, *bounds[1:], high]
        keys = bounds if high else bounds[:-1]
        # Refuse a table's branch page with only one child too, because LMDB would abort the process
        # on it.
        if not all(map(lt, keys, keys[1:])) or not (flags or len(children) > 1):
            raise self._out_of_order(number)
        return children, bounds

    def _ordered_nodes(
        self, number: int, page: bytes, flags: int, low: bytes, high: bytes
    ) -> list[int]:
        """Return the offsets of a leaf's entries, and check that its keys ascend within bounds."""
        nodes = self._nodes(number, page)
        keys = [key_at(page, node, flags) for node in nodes]
        if not keys[0] or keys != sorted(set(keys)) or keys[0] < low or (high and keys[-1] >= high):
            raise self._out_of_order(number)
        self._entries += len(nodes)
        return nodes

    def _nodes(self, number: int, page: bytes) -> list[int]:
        """The offsets of a page's entries, which must leave no gap: LMDB moves them by size."""
        _, _, kind, _, end = PAGE.unpack_from(page)
        nodes = pointers(page)
        if max(nodes) + NODE.size > len(page):
            raise self._damaged(number, "pointers")
        for node in sorted(nodes):
            length, flags, key_size = NODE.unpack_from(page, node)
            if node != end or key_size > KEY_BYTES_MAX:
                raise self._damaged(number, "entries")
            length = 0 if kind == BRANCH else NUMBER.size if flags == BIG_VALUE else length
            end += NODE.size + key_size + length
            end += end % 2
        if end != len(page):
            raise self._damaged(number, "entries")
        return nodes

    # The methods below read and check single pages.

    def page(self, number: int) -> tuple[bool, bytes]:
        """Whether a page of a tree is a leaf, and its content."""
        size = self.page_size
        at = number * size - self._window_offset
        # The work of `_read` and `_claim` is inlined here, because this method runs for every page.
        if at >= 0 and len(page := self._window[at : at + size]) == size:
            self._window_used += size
        else:
            page = self._read_file(number, size)[:size]
        stored, _, kind, lower, upper = PAGE.unpack_from(page)
        if stored != number:
            raise self._misplaced(number, stored)
        if not HEAD_BYTES < lower <= upper <= size or lower % 2 or kind not in (LEAF, BRANCH):
            raise self._corruption(number, f"the head of page {number} is damaged")
        if self._seen[number]:
            raise self._used_twice(number)
        self._seen[number] = 1
        return kind == LEAF, page

    def entry(self, number: int, page: bytes, node: int) -> tuple[bytes, bytes]:
        """Key and value of an entry of a leaf."""
        if node + NODE.size > len(page):
            raise self._damaged(number, "pointers")
        length, flags, key_size = NODE.unpack_from(page, node)
        start = node + NODE.size + key_size
        end = start + (NUMBER.size if flags == BIG_VALUE else length)
        if flags not in (0, BIG_VALUE) or end > len(page):
            raise self._corruption(number, f"a record of page {number} is damaged")
        key = page[node + NODE.size : start]
        return key, bytes(self._big_value(page, start, length)) if flags else page[start:end]

    def _big_value(self, leaf: bytes, pointer: int, length: int) -> memoryview:
        """Read and check a large value, which is stored on overflow pages of its own."""
        first: int = NUMBER.unpack_from(leaf, pointer)[0]
        # Read only the page header of a very long value at first: a corrupt length must not decide
        # how much memory is taken.
        content = self._read(first, HEAD_BYTES + (length if length <= _PART_BYTES else 0))
        _, _, kind, count = OVERFLOW_PAGE.unpack_from(content)
        if kind != OVERFLOW or count * self.page_size < HEAD_BYTES + length:
            raise self._corruption(first, f"the head of page {first} is damaged")
        if first + count > len(self._seen):
            self._check_exists(first + count - 1)
        self._claim(first, count)
        self._overflow_pages += count
        if length > _PART_BYTES:
            content = self._read(first, HEAD_BYTES + length)
        value = content[HEAD_BYTES:]
        if self.copy:
            self.copy.value(pointer, value, count)
        return value

    def _read(self, number: int, size: int) -> memoryview:
        """The first `size` bytes from a page on; checks its number."""
        content = self._window
        at = number * self.page_size - self._window_offset
        if 0 <= at <= len(content) - size:
            self._window_used += size
        else:
            content = self._read_file(number, size)
            at = 0
        stored: int = NUMBER.unpack_from(content, at)[0]
        if stored != number:
            raise self._misplaced(number, stored)
        return memoryview(content)[at : at + size]

    def _read_file(self, number: int, size: int) -> bytes:
        """Read `size` bytes from a page on; read further ahead if the last read-ahead was useful.

        Each call gives up the interpreter lock, and getting it back can take longer than reading.
        """
        self._check_exists(number)
        offset = number * self.page_size
        end = len(self._seen) * self.page_size
        is_near = 0 <= offset - self._window_offset <= len(self._window) + _NEAR_BYTES
        ahead = min(2 * self._window_used, _PART_BYTES) if is_near else 0
        if self.wait:
            end = min(end, self.wait(min(offset + size, end)))
        content = os.pread(self._descriptor, min(size + ahead, end - offset), offset)
        if len(content) < size:
            self._check_exists((offset + size - 1) // self.page_size)
            raise StoreCutShortError(
                self._file, self._offset_of(number), "the file is cut short while it is read"
            )
        # Keep the read-ahead buffer after a single read far from it: a branch page or a large value
        # may lie elsewhere in the file, and the next read probably returns to the buffer.
        if is_near or self._window_used == self._used_at_miss:
            self._window = content
            self._window_offset = offset
            self._window_used = size
        self._used_at_miss = 0 if is_near else self._window_used
        return content

    def _check_exists(self, number: int) -> None:
        last = self._meta.last_page
        if number > last:
            raise self._corruption(number, f"page {number} is in use, but the last one is {last}")
        if number >= len(self._seen):
            raise StoreCutShortError(
                self._file,
                self._offset_of(number),
                f"the file is cut short: it ends at byte {self._size}, in or before a page",
            )

    def _claim(self, first: int, count: int) -> None:
        """Mark `count` pages from `first` on as seen; raise if one of them was seen before."""
        if count == 1 and not self._seen[first]:
            self._seen[first] = 1
            return
        twice = self._seen.find(1, first, first + count)
        if twice >= 0:
            raise self._used_twice(twice)
        self._seen[first : first + count] = b"\1" * count

    def _claim_free(self, number: int) -> None:
        if number < len(self._seen):
            self._claim(number, 1)
        elif number > self._meta.last_page or number in self._unwritten:
            raise self._corruption(self._meta.free.root, "its list of free pages is damaged")
        else:
            self._unwritten.add(number)

    def _misplaced(self, number: int, stored: int) -> StoreDamagedError:
        return self._corruption(number, f"this should be page {number}, and says it is {stored}")

    def _used_twice(self, number: int) -> StoreDamagedError:
        return self._corruption(number, f"page {number} is used twice, or both used and free")

    def _out_of_order(self, number: int) -> StoreDamagedError:
        return self._corruption(number, f"the keys of page {number} are out of order")

    def _damaged(self, number: int, parts: str) -> StoreDamagedError:
        return self._corruption(number, f"the {parts} of page {number} are damaged")

    def _corruption(self, number: int, reason: str) -> StoreDamagedError:
        return StoreDamagedError(self._file, self._offset_of(number), reason)

    def _offset_of(self, number: int) -> int:
        return number * self.page_size if number <= self._meta.last_page else -1


def _taken(keys: list[bytes], values: list[bytes]) -> Records:
    """Return the collected keys and values as a batch of records, and empty both lists."""
    batch = list(map(int.from_bytes, keys)), values.copy()
    del keys[:], values[:]
    return batch
