"""The encoding of pages, for reader and writer.

    page      id u64, flags u16, count u16, overflow u32, then `count` elements, then their bytes
    leaf      flags u32, position u32, key size u32, value size u32
    branch    position u32, key size u32, page u64
    bucket    root page u64, sequence u64; root 0: one leaf page follows right here ("inline")
    meta      in pages 0 and 1, written in turn; the valid one with the higher txid counts

All little endian; a position counts from the start of its element. A page with `overflow` continues
in that many following pages.
"""

from struct import Struct, error
from typing import NamedTuple

HEADER = Struct("<QHHI")
LEAF_ELEMENT = Struct("<IIII")
BRANCH_ELEMENT = Struct("<IIQ")
BUCKET = Struct("<QQ")

BRANCH = 0x01
LEAF = 0x02
META = 0x04
FREELIST = 0x10
#: The flag of a leaf page's element whose value is a nested bucket.
IS_BUCKET = 0x01

#: Element headers of leaves and branches have the same size.
ELEMENT_BYTES = LEAF_ELEMENT.size
assert BRANCH_ELEMENT.size == ELEMENT_BYTES

#: The possible page sizes of a bbolt file. The second meta page is found by trying each size.
PAGE_SIZES = tuple(1024 << shift for shift in range(7))
MAGIC = 0xED0CDAED
VERSION = 2

_META = Struct("<IIIIQQQQQ")
_CHECKSUM = Struct("<Q")
META_BYTES = _META.size + _CHECKSUM.size


class BoltError(ValueError):
    """A bbolt file is corrupt or of another kind; `page` is the bad page, -1 for the whole file."""

    def __init__(self, page: int, text: str) -> None:
        super().__init__(f"page {page}: {text}" if page >= 0 else text)
        self.page = page


class BoltCutShortError(BoltError):
    """The end of the file is missing."""


class Meta(NamedTuple):
    """The content of a bbolt meta page, which locates the file's root bucket and free list."""

    page_size: int
    root: int
    """Page of the bucket that holds all buckets."""
    freelist: int
    pages: int
    """Pages in use, free ones included: no page has this number or a higher one."""
    txid: int

    def encode(self) -> bytes:
        """Encode the meta with its checksum, as it follows the page header."""
        body = _META.pack(
            *(MAGIC, VERSION, self.page_size, 0, self.root, 0, self.freelist, self.pages, self.txid)
        )
        return body + _CHECKSUM.pack(fnv1a(body))


def decode_meta(data: bytes) -> Meta | None:
    """Decode a meta; None if it is corrupt or of another version."""
    try:
        magic, version, page_size, _, root, _, freelist, pages, txid = _META.unpack_from(data)
        (checksum,) = _CHECKSUM.unpack_from(data, _META.size)
    except error:
        return None
    if (magic, version) != (MAGIC, VERSION) or checksum != fnv1a(data[: _META.size]):
        return None
    return Meta(page_size, root, freelist, pages, txid)


def fnv1a(data: bytes) -> int:
    """Compute the 64-bit FNV-1a hash (http://www.isthe.com/chongo/tech/comp/fnv/)."""
    result = 0xCBF29CE484222325
    for byte in data:
        result = (result ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return result
