"""What bbolt relies on in a file, checked without pykvd's reader.

bbolt reads a file that breaks some of these rules, and panics only when it changes the page. They
come from its `Tx.Check` and from the assertions in `node.go`.
"""

from itertools import pairwise
from struct import unpack_from

from pykvd.store.etcdfiles.bolt.pages import BRANCH, FREELIST, IS_BUCKET, LEAF, META, decode_meta

HEAD = ELEMENT = 16
NO_FREELIST = 2**64 - 1


def check(data: bytes) -> dict[bytes, int]:
    """Assert all invariants; returns the depth of each top-level bucket."""
    first = decode_meta(data[HEAD:])
    assert first, "meta 0 is valid"
    size = first.page_size
    metas = [first, decode_meta(data[size + HEAD : 2 * size])]
    for number, meta in enumerate(metas):
        assert meta, "both metas are valid"
        assert unpack_from("<QH", data, number * size) == (number, META)
        assert meta.txid % 2 == number, "a commit overwrites the older meta"
    meta = max(metas, key=lambda each: each.txid)
    assert meta.pages * size <= len(data), "the file has all its pages"
    walk = _Walk(data, size, meta.pages)
    walk.tree(meta.root)
    if meta.freelist != NO_FREELIST:
        kind, count, page = walk.page(meta.freelist)
        assert kind == FREELIST
        for number in unpack_from(f"<{count}Q", page, HEAD):
            walk.claim(number)
        assert walk.seen == set(range(2, meta.pages)), "each page is reachable or free"
    return walk.depths


class _Walk:
    def __init__(self, data: bytes, size: int, pages: int) -> None:
        self._data, self._size, self._pages = data, size, pages
        self.seen: set[int] = set()
        self.depths: dict[bytes, int] = {}

    def claim(self, number: int) -> None:
        assert 2 <= number < self._pages, "a page is below the high water mark"
        assert number not in self.seen, "a page is used once"
        self.seen.add(number)

    def page(self, number: int) -> tuple[int, int, bytes]:
        found, kind, count, overflow = unpack_from("<QHHI", self._data, number * self._size)
        assert found == number, "a page carries its own number"
        for each in range(number, number + overflow + 1):
            self.claim(each)
        return kind, count, self._data[number * self._size : (number + overflow + 1) * self._size]

    def tree(self, number: int) -> tuple[list[bytes], int]:
        """All keys below a page, and its height."""
        kind, count, page = self.page(number)
        assert count < 0xFFFF
        assert kind in (BRANCH, LEAF)
        keys, height = self._branch(page, count) if kind == BRANCH else (self._leaf(page, count), 1)
        assert all(a < b for a, b in pairwise([b"", *keys])), "keys ascend, and none is empty"
        return keys, height

    def _branch(self, page: bytes, count: int) -> tuple[list[bytes], int]:
        assert count >= 2, "a branch has two children: rebalancing needs a sibling"
        keys, heights = [], set()
        for place in range(HEAD, HEAD + count * ELEMENT, ELEMENT):
            position, size, child = unpack_from("<IIQ", page, place)
            below, height = self.tree(child)
            assert below, "only a root is empty"
            key = page[place + position : place + position + size]
            assert key == below[0], "a parent finds its child by the child's first key"
            keys += below
            heights.add(height)
        assert len(heights) == 1, "all leaves are at one depth: only like pages can be merged"
        return keys, heights.pop() + 1

    def _leaf(self, page: bytes, count: int) -> list[bytes]:
        keys = []
        for place in range(HEAD, HEAD + count * ELEMENT, ELEMENT):
            flags, position, key_size, value_size = unpack_from("<IIII", page, place)
            start = place + position
            assert start >= HEAD + count * ELEMENT, "keys follow the elements"
            assert start + key_size + value_size <= len(page), "an element ends in its page"
            keys.append(page[start : start + key_size])
            if flags == IS_BUCKET and (root := unpack_from("<Q", page, start + key_size)[0]):
                self.depths[keys[-1]] = self.tree(root)[1]
        return keys
