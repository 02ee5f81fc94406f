"""Reads bbolt files on a memory map.

Pages are checked as they are read, so that a corrupt file gives a BoltError with the page's number:
positions must be inside the page, keys must ascend, which also excludes cycles, and the depth is
limited.
"""

from bisect import bisect_right
from collections.abc import Iterator
from mmap import ACCESS_READ, MADV_DONTNEED, mmap
from pathlib import Path
from typing import NamedTuple

from pykvd.store.etcdfiles.bolt.pages import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    ELEMENT_BYTES,
    HEADER,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    MAGIC,
    META_BYTES,
    PAGE_SIZES,
    BoltCutShortError,
    BoltError,
    Meta,
    decode_meta,
)

#: A limit on the depth of a bbolt tree, which no valid file reaches; a deeper tree must contain a
#: cycle.
DEPTH_MAX = 32
#: After this many bytes the reader releases the memory map's pages, so that they do not count as
#: the process's memory.
HELD_BYTES = 32 << 20


def is_bolt(data: mmap | bytes) -> bool:
    """Return whether `data` looks like a bbolt file, even a corrupt one."""
    magic = MAGIC.to_bytes(4, "little")
    offsets = (offset + HEADER.size for offset in (0, *PAGE_SIZES))
    return any(data[offset : offset + len(magic)] == magic for offset in offsets)


def open_map(path: Path) -> mmap:
    """Map a file to be read. Raises OSError, and BoltError for an empty file."""
    with path.open("rb") as file:
        try:
            return mmap(file.fileno(), 0, access=ACCESS_READ)
        except ValueError:
            raise BoltError(-1, "the file is empty") from None


def is_etcd(path: Path) -> bool:
    """Whether a file is a database of etcd's, a corrupt one included. Raises OSError."""
    try:
        with open_map(path) as data:
            return is_bolt(data)
    except BoltError:
        return False


def read_meta(data: mmap | bytes) -> Meta:
    """Return a bbolt file's current meta page: the valid one written last. Raises BoltError."""
    metas = [
        meta
        for offset in (0, *PAGE_SIZES)
        if (meta := decode_meta(data[offset + HEADER.size : offset + HEADER.size + META_BYTES]))
        and meta.page_size in PAGE_SIZES
        and offset in (0, meta.page_size)
    ]
    if not metas:
        raise BoltError(-1, "both metas are corrupt, or it is not a bbolt file")
    meta = max(metas, key=lambda each: each.txid)
    if meta.pages * meta.page_size > len(data):
        raise BoltCutShortError(
            -1, f"it is cut short: {len(data)} bytes of {meta.pages * meta.page_size} are there"
        )
    return meta


class _Page(NamedTuple):
    """A page's offset in the data, and its number of elements."""

    number: int
    is_leaf: bool
    elements: int
    start: int
    end: int


class Bucket:
    """A tree of keys, values and buckets. All methods raise BoltError for corruption."""

    def __init__(self, data: mmap | bytes, meta: Meta, root: int, *, inline: int = 0) -> None:
        """Open a bbolt bucket at page `root`, or if that is 0 an inline one at byte `inline`."""
        self._data = data
        self._meta = meta
        #: The page number of the bucket's root; 0 for an inline bucket, which has no page of its
        #: own.
        self.root = root
        self._inline = inline

    def items(self, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the bucket's keys from `start` on with their values, in order."""
        return self._elements(0, start)

    def buckets(self) -> Iterator[tuple[bytes, "Bucket"]]:
        """Yield the name and the `Bucket` of each nested bucket, in order."""
        for name, value in self._elements(IS_BUCKET):
            if len(value) < BUCKET.size:
                raise BoltError(-1, f"the head of bucket {name!r} is cut short")
            root, _ = BUCKET.unpack_from(value)
            data, inline = (self._data, 0) if root else (value, BUCKET.size)
            yield name, Bucket(data, self._meta, root, inline=inline)

    def last(self) -> bytes | None:
        """Return the bucket's highest key, or None if the bucket is empty."""
        page = self._page(self.root)
        for _ in range(DEPTH_MAX):
            if not page.elements:
                return None
            if page.is_leaf:
                offset = page.start + HEADER.size + (page.elements - 1) * ELEMENT_BYTES
                _, position, size, _ = LEAF_ELEMENT.unpack_from(self._data, offset)
                return self._data[offset + position : min(offset + position + size, page.end)]
            page = self._page(self._children(page, b"")[-1])
        raise _too_deep(page)

    def _elements(self, wanted: int, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the bucket's elements that have the `wanted` flags, from the key `start` on.

        The work is done in a single loop, because files have millions of elements.
        """
        data = self._data
        previous = b""
        for page in self._leaves(start):
            offset = page.start + HEADER.size
            end = page.end
            heads = data[offset : offset + page.elements * ELEMENT_BYTES]
            for flags, position, key_size, value_size in LEAF_ELEMENT.iter_unpack(heads):
                key_start = offset + position
                key_end = key_start + key_size
                value_end = key_end + value_size
                if value_end > end:
                    raise BoltError(page.number, "an element reaches beyond its end")
                key = data[key_start:key_end]
                if key <= previous:
                    raise BoltError(page.number, "its keys are not in order")
                if flags == wanted and key >= start:
                    yield key, data[key_end:value_end]
                previous = key
                offset += ELEMENT_BYTES

    def _leaves(self, start: bytes) -> Iterator[_Page]:
        """Yield the bucket's leaf pages in order, from the leaf that may contain `start`."""
        levels = [iter([self.root])]
        read = 0
        while levels:
            number = next(levels[-1], None)
            if number is None:
                levels.pop()
                continue
            page = self._page(number)
            if not page.elements and len(levels) > 1:
                raise BoltError(page.number, "it is empty")
            if page.is_leaf:
                yield page
                read += page.end - page.start
                if read > HELD_BYTES and isinstance(self._data, mmap):
                    self._data.madvise(MADV_DONTNEED)
                    read = 0
            elif len(levels) == DEPTH_MAX:
                raise _too_deep(page)
            else:
                levels.append(iter(self._children(page, start)))

    def _children(self, page: _Page, start: bytes) -> list[int]:
        """The children of a branch, starting with the one that may contain `start`."""
        offset = page.start + HEADER.size
        heads = self._data[offset : offset + page.elements * ELEMENT_BYTES]
        elements = list(BRANCH_ELEMENT.iter_unpack(heads))
        first = 0
        if start:
            offsets = range(offset, offset + len(heads), ELEMENT_BYTES)
            keys = [
                self._data[at + position : min(at + position + size, page.end)]
                for at, (position, size, _) in zip(offsets, elements, strict=True)
            ]
            first = max(0, bisect_right(keys, start) - 1)
        return [child for _, _, child in elements[first:]]

    def _page(self, number: int) -> _Page:
        """Find a page and check its head."""
        size = self._meta.page_size
        if not number:
            start = self._inline
            end = len(self._data)
            if end - start < HEADER.size:
                raise BoltError(-1, "an inline bucket is cut short")
        elif not 2 <= number < self._meta.pages:
            raise BoltError(number, f"it does not exist: the file has {self._meta.pages} pages")
        else:
            start = number * size
            end = self._meta.pages * size
        found, flags, count, overflow = HEADER.unpack_from(self._data, start)
        if found != number or flags not in (BRANCH, LEAF):
            raise BoltError(number, f"it holds something else (page {found}, type {flags:#x})")
        if number:
            if start + (overflow + 1) * size > end:
                raise BoltError(number, "it reaches beyond the end of the file")
            end = start + (overflow + 1) * size
        if start + HEADER.size + count * ELEMENT_BYTES > end:
            raise BoltError(number, f"it is too small for {count} elements")
        return _Page(number, flags == LEAF, count, start, end)


def _too_deep(page: _Page) -> BoltError:
    return BoltError(page.number, "pages refer to each other in a cycle")


def open_root(data: mmap | bytes) -> Bucket:
    """Return the root bucket of a bbolt file. Raises BoltError."""
    meta = read_meta(data)
    return Bucket(data, meta, meta.root)
