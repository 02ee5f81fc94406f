"""Reads the usual pages of the records' tree many entries at a time, with calls that loop in C.

For other pages, sound or not, the result is None: `pages.py` then reads them entry by entry, and
says what is wrong. LMDB fills a page from its end, so appended entries lie in descending order.
"""

from collections.abc import Callable
from functools import lru_cache
from operator import itemgetter, le, lt
from struct import Struct, iter_unpack, pack

from pykvd.store.mvcc.integrity.page_format import (
    HEAD_BYTES,
    LEAF,
    NODE,
    NUMBER,
    PAGE,
    USUAL,
    Records,
    pointers,
)
from pykvd.store.mvcc.record import ID_BYTES

#: The head of an entry: its node and its id. In a branch that is the whole entry.
_ENTRY_HEAD = NODE.size + ID_BYTES
#: Enough for full runs and for the shorter ones at the end of a branch.
_LAYOUTS_KEPT = 4
_KEY = itemgetter(slice(ID_BYTES))


def appended_children(branch: bytes) -> tuple[list[int], list[bytes]] | None:
    """The pages below a branch that was filled by appending, and the ids that separate them."""
    first, upper = len(branch) - NODE.size, PAGE.unpack_from(branch)[4]
    nodes = pointers(branch)
    if nodes[-1] != upper or nodes != list(range(first, upper - 1, -_ENTRY_HEAD)):
        return None
    # The first entry has no key.
    entries = list(iter_unpack(f"{NODE.format}{ID_BYTES}s", branch[upper:] + bytes(ID_BYTES)))
    numbers, high_bits, key_sizes, keys = zip(*reversed(entries), strict=True)
    if any(high_bits) or key_sizes[0] or set(key_sizes[1:]) != {ID_BYTES}:
        return None
    return list(numbers), list(keys[1:])


def records_of_run(
    leaves: bytes, first: int, bounds: list[bytes], usual: Callable[[bytes], Records | None]
) -> Records | None:
    """What `usual` finds in two or more leaves from page `first` on; checks their heads too.

    `bounds` has the key before each leaf and after the last one, where b"" is none.
    """
    count = len(bounds) - 1
    page_size = len(leaves) // count
    numbers = memoryview(leaves).cast("Q")[:: page_size // NUMBER.size]
    if numbers.tolist() != list(range(first, first + count)):
        return None
    return _of_one_size(leaves, page_size, bounds) or _of_any_size(leaves, page_size, bounds, usual)


def _of_any_size(
    leaves: bytes, page_size: int, bounds: list[bytes], usual: Callable[[bytes], Records | None]
) -> Records | None:
    ids: list[int] = []
    values: list[bytes] = []
    firsts, lasts = [], []
    for at in range(0, len(leaves), page_size):
        _, _, kind, lower, upper = PAGE.unpack_from(leaves, at)
        if kind != LEAF or lower % 2 or not HEAD_BYTES < lower <= upper <= page_size:
            return None
        found = usual(leaves[at : at + page_size])
        if found is None:
            return None
        ids += found[0]
        values += found[1]
        firsts.append(found[1][0])
        lasts.append(found[1][-1])
    return (ids, values) if _are_within(firsts, lasts, bounds) else None


def _of_one_size(leaves: bytes, page_size: int, bounds: list[bytes]) -> Records | None:
    """The records of leaves that each have as many appended records, all of one length."""
    _, _, _, lower, upper = PAGE.unpack_from(leaves)
    if not HEAD_BYTES < lower <= upper < page_size:
        return None
    length = int.from_bytes(leaves[upper : upper + 2], "little")
    nodes = range(upper, page_size, _ENTRY_HEAD + length + length % 2)
    if upper + len(nodes) * nodes.step != page_size or lower != HEAD_BYTES + 2 * len(nodes):
        return None
    head = PAGE.pack(0, 0, LEAF, lower, upper) + pack(f"<{len(nodes)}H", *reversed(nodes))
    heads = {leaves[at + NUMBER.size : at + lower] for at in range(0, len(leaves), page_size)}
    if heads != {head[NUMBER.size :]}:
        return None
    records = _layout(len(bounds) - 1, nodes, length).records(leaves)
    if records is None:
        return None
    values, step = records[1], len(nodes)
    return records if _are_within(values[::step], values[step - 1 :: step], bounds) else None


class _Layout:
    """Reads `count` leaves that have a record of `length` bytes at each offset in `nodes`."""

    def __init__(self, count: int, nodes: range, length: int) -> None:
        def of_each(before: int, code: str, size: int) -> Struct:
            entry = f"{before}x{code}{nodes.step - before - size}x"
            return Struct(">" + (f"{nodes.start}x" + entry * len(nodes)) * count)

        shape, total = length.to_bytes(2, "little") + USUAL, count * len(nodes)
        self._shapes = of_each(0, f"{len(shape)}s", len(shape))
        self._usual_shapes = shape * total
        self._ids = of_each(len(shape), "Q", NUMBER.size)
        self._values = of_each(NODE.size, f"{ID_BYTES + length}s", ID_BYTES + length)
        leaves = (range(start, start + len(nodes)) for start in range(0, total, len(nodes)))
        self._in_order = itemgetter(*[at for leaf in leaves for at in reversed(leaf)])

    def records(self, leaves: bytes) -> Records | None:
        """None unless all have that length, and usual, ascending ids."""
        if b"".join(self._shapes.unpack(leaves)) != self._usual_shapes:
            return None
        ids = list(self._in_order(self._ids.unpack(leaves)))
        if not all(map(lt, ids, ids[1:])):
            return None
        return ids, list(self._in_order(self._values.unpack(leaves)))


_layout = lru_cache(_LAYOUTS_KEPT)(_Layout)


def _are_within(firsts: list[bytes], lasts: list[bytes], bounds: list[bytes]) -> bool:
    """Whether leaves with these first and last records each lie between their bounds."""
    highs = bounds[1:] if bounds[-1] else bounds[1:-1]
    return all(map(le, bounds, map(_KEY, firsts))) and all(map(lt, map(_KEY, lasts), highs))
