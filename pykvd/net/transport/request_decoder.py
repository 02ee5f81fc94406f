"""Converts header blocks to requests, with two caches.

1. By block: the same bytes mean the same request while the HPACK table does not change. Clients
   without deadlines always repeat the same block.
2. By fields: clients that send a deadline insert a new `grpc-timeout` into the table with every
   call, which moves all indexes. Without it there are only a few different lists of fields, and
   each is checked once. `DeadlineBlocks` recognises most of these blocks without decoding them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.net.transport import huffman
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.hpack import ENTRY_OVERHEAD, Field, HpackDecoder, HpackError
from pykvd.net.transport.request import RequestHead

if TYPE_CHECKING:
    from collections.abc import Callable

MAX_CACHED_BLOCKS: Final = 64
"""Per connection; a client uses one or two blocks a method."""
MAX_CACHED_LISTS: Final = 64
MAX_CACHED_LIST_BYTES: Final = 8192
"""Longer header lists are not cached."""

Request = tuple[RequestHead, str | None]
"""A head and the text of its `grpc-timeout`."""
TIMEOUT: Final = "grpc-timeout"
MAX_KNOWN: Final = 64
"""Per connection; a client uses one list of fields a method."""

#: The number of dynamic-table entries whose index fits in one byte: indexes 62 to 126.
_REACH: Final = 65
_NEWEST: Final = 0x80 | 62
#: The first byte of an HPACK literal that is added to the table and reuses the name of the newest
#: entry, as each new `grpc-timeout` does.
_SAME_NAME: Final = bytes([0x40 | 62])
_OVERHEAD: Final = len(TIMEOUT) + ENTRY_OVERHEAD
_MAX_TIMEOUT_BYTES: Final = 32
#: The most bytes that a cacheable `grpc-timeout` adds to a header list. A list that is this far
#: below the size limit therefore fits with any such timeout.
SPARE_BYTES: Final = _OVERHEAD + 2 * _MAX_TIMEOUT_BYTES


def _make_anchors() -> tuple[bytes, ...]:
    """Build `bytes.translate` tables that map shifting HPACK indexes to stable bytes.

    There is one table for each number of insertions modulo `_REACH`.

    A client with deadlines sends a new timeout with every call and has it inserted into the HPACK
    table, which moves the indexes of all other fields. So their bytes change with each call, though
    the fields do not. Here the byte of an index is replaced by one that belongs to its entry (its
    number modulo 65), so that the fields without the timeout can be looked up again.
    """
    others = bytes(range(_NEWEST))
    downward = bytes(range(0xFE, _NEWEST - 1, -1)) * 2
    starts = range(_REACH - 1, -1, -1)
    return tuple(others + downward[start : start + _REACH] + b"\xff" for start in starts)


_ANCHORS: Final = _make_anchors()


class DeadlineBlocks:
    """Caches decoded request headers that are all HPACK indexes, apart from `grpc-timeout`."""

    __slots__ = ("_hpack", "_known")

    def __init__(self, hpack: HpackDecoder) -> None:
        self._hpack = hpack
        # Cached request headers, keyed by their HPACK indexes in a form that does not shift as the
        # table grows (see `_make_anchors`). Each value also identifies the oldest table entry used,
        # to detect its eviction.
        self._known: dict[bytes, tuple[RequestHead, int]] = {}

    def find(self, block: bytes) -> tuple[RequestHead, str | None] | None:
        """Return the head and timeout of a cached block, updating the HPACK table; else None."""
        hpack = self._hpack
        inserted = hpack.inserted
        indexes, literal, rest = block.partition(_SAME_NAME)
        known = self._known.get(indexes.translate(_ANCHORS[inserted % _REACH]))
        if known is None:
            return None
        head, oldest = known
        age = inserted - oldest
        entries = hpack.entries
        if age >= _REACH or age >= len(entries):
            return None
        if not literal:
            return head, None
        if entries[-1][0] != TIMEOUT or not _is_one_string(rest):
            return None
        try:
            timeout = huffman.decode(rest[1:]) if rest[0] & 0x80 else str(rest[1:], "latin-1")
        except huffman.HuffmanError:
            return None
        hpack.insert((TIMEOUT, timeout, _OVERHEAD + len(timeout)))
        return head, timeout

    def learn(self, block: bytes, head: RequestHead, timeout: str | None) -> None:
        """Cache a header block's result, if all fields but `grpc-timeout` are HPACK indexes."""
        hpack = self._hpack
        indexes, literal, rest = block.partition(_SAME_NAME)
        if not indexes or max(indexes) == 0xFF or min(indexes) < 0x80:
            # Only a block in which each field is a one-byte index can be cached.
            return
        if not literal and timeout is not None:
            # Do not cache this header block: its `grpc-timeout` is an HPACK index and not a
            # literal, so a cache hit could not recover the timeout's value.
            return
        inserted = hpack.inserted
        if literal:
            if hpack.entries[-1][0] != TIMEOUT or not _is_one_string(rest):
                return
            inserted -= 1
        if len(self._known) >= MAX_KNOWN:
            self._known.clear()
        oldest = inserted - max(0, max(indexes) - _NEWEST)
        self._known[indexes.translate(_ANCHORS[inserted % _REACH])] = head, oldest

    def clear(self) -> None:
        """Forget all cached heads."""
        self._known.clear()


def _is_one_string(data: bytes) -> bool:
    """Whether this is one short string literal (RFC 7541 5.2) and nothing after it."""
    return 1 < len(data) <= _MAX_TIMEOUT_BYTES and data[0] & 0x7F == len(data) - 1


class RequestDecoder:
    """Decodes the requests of one connection. It must get every header block, in order."""

    __slots__ = ("_blocks", "_hpack", "_lists", "_longest", "_route", "_with_deadlines", "newest")

    def __init__(self, route: Callable[[RequestHead], None], max_list_bytes: int) -> None:
        self._hpack = HpackDecoder(max_list_bytes)
        self._with_deadlines = DeadlineBlocks(self._hpack)
        self._longest = min(MAX_CACHED_LIST_BYTES, max_list_bytes - SPARE_BYTES)
        self._blocks: dict[bytes, Request] = {}
        self._lists: dict[tuple[Field, ...], RequestHead] = {}
        self._route = route
        self.newest: RequestHead | None = None
        """The last head that differed from all before it."""

    def decode(self, block: bytes) -> Request:
        """The request of one header block.

        Raises:
            Http2ConnectionError: the block cannot be decoded.
            MalformedRequestError: the request is malformed.
            HeaderListTooLargeError: the list is above the limit.

        """
        request = self._blocks.get(block)
        if request is not None:
            return request
        request = self._with_deadlines.find(block)
        if request is not None:
            if request[1] is not None and self._blocks:
                self._blocks.clear()
            return request
        changes = self._hpack.changes
        fields = self.decode_fields(block)
        timeout = None
        # Search for `grpc-timeout` from the end of the list, where clients put it.
        for position in range(len(fields) - 1, -1, -1):
            if fields[position][0] == TIMEOUT:
                timeout = fields.pop(position)[1]
                break
        key = tuple(fields)
        head = self._lists.get(key)
        if head is None:
            head = self._new_head(key)
        else:
            self._with_deadlines.learn(block, head, timeout)
        request = (head, timeout)
        if changes == self._hpack.changes and len(self._blocks) < MAX_CACHED_BLOCKS:
            self._blocks[block] = request
        return request

    def skip(self, part: bytes) -> int:
        """Skip part of an oversized header block; `decode` will raise HeaderListTooLargeError."""
        # Clear the caches of decoded headers: the start of this oversized block is discarded, and
        # the remainder could be mistaken for a cached block.
        self._blocks.clear()
        self._with_deadlines.clear()
        try:
            return self._hpack.skip(part)
        except HpackError as error:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, str(error)) from None

    def decode_fields(self, block: bytes) -> list[Field]:
        """Decode the fields of a block, also of trailers, which are then ignored."""
        changes = self._hpack.changes
        try:
            return self._hpack.decode(block)
        except HpackError as error:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, str(error)) from None
        finally:
            if changes != self._hpack.changes and self._blocks:
                self._blocks.clear()

    def _new_head(self, fields: tuple[Field, ...]) -> RequestHead:
        self.newest = head = RequestHead(fields)
        self._route(head)
        if sum(size for _, _, size in fields) <= self._longest:
            if len(self._lists) >= MAX_CACHED_LISTS:
                self._lists.clear()
            self._lists[fields] = head
        return head
