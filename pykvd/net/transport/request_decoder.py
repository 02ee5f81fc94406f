"""Converts header blocks to requests, with two caches.

1. By block: the same bytes mean the same request while the HPACK table does not change. Clients
   without deadlines always repeat the same block.
2. By fields: clients that send a deadline insert a new `grpc-timeout` into the table with every
   call, which moves all indexes. Without it there are only a few different lists of fields, and
   each is checked once. `DeadlineBlocks` recognises most of these blocks without decoding them.
"""

from collections.abc import Callable
from typing import Final

from pykvd.net.transport.deadline_blocks import SPARE_BYTES, TIMEOUT, DeadlineBlocks
from pykvd.net.transport.frames import ErrorCode, Http2ConnectionError
from pykvd.net.transport.hpack import Field, HpackDecoder, HpackError
from pykvd.net.transport.request import RequestHead

MAX_CACHED_BLOCKS: Final = 64
"""Per connection; a client uses one or two blocks a method."""
MAX_CACHED_LISTS: Final = 64
MAX_CACHED_LIST_BYTES: Final = 8192
"""Longer header lists are not cached."""

Request = tuple[RequestHead, str | None]
"""A head and the text of its `grpc-timeout`."""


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
        # From the end, where clients put it.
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
        """As `HpackDecoder.skip`; the next `decode` raises HeaderListTooLargeError."""
        self._blocks.clear()  # the block's end may look like a cached block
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
