"""Receipts record the outcome of each client writer's last write, so that a retry is harmless.

A writer is a client session of Raft (thesis 6.3; ADR 20), and its receipt the stored response.
Receipts are replicated in the table `meta`, numbered as they are made, and dropped in that order.
Invariants:

- A write's ticket is older than its receipt: `since < number`. So a write without a receipt, whose
  `since` is at least the number of the last dropped receipt, has never been applied.
- A write that is not `doubted` is a first attempt. Only a doubted write can have overtaken it, so
  only the dropped receipts of those count against it, and load alone refuses nothing.
"""

from collections import OrderedDict
from collections.abc import Mapping
from struct import Struct
from typing import Final, NamedTuple

from pykvd.common.status import ANSWER_DROPPED, FORGOTTEN, Code, RpcError
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.mvcc.tables import META_TABLE, RECEIPT_KEY, Save

# A receipt is the stored outcome of a write, which answers its retries. All members must keep the
# same receipts, so these limits are part of feature level 4.
RECEIPTS_MAX: Final = 16_384
#: Receipts (stored outcomes of writes) above this size may take LARGE_BYTES together. Beyond that
#: total, the oldest of them lose their stored responses.
SMALL_RECEIPT_BYTES: Final = 256
LARGE_BYTES: Final = 4 << 20

#: The head of a receipt, the stored outcome of a write: the receipt's number, the write's sequence
#: number, whether its writer ever missed a response (`doubted`), the status code, the revision, and
#: the length of the user's name. The name follows, then the response without its header, or the
#: text of the error.
_HEAD: Final = Struct(">QQ?BqI")
#: The value stored under RECEIPT_KEY without a writer's id. It has the numbers of two receipts
#: (stored outcomes of writes): the last that was dropped, and the last dropped one of a writer that
#: had ever missed a response (`doubted`).
_DROPPED: Final = Struct(">QQ")
_NO_RESPONSE: Final = 255


class StoredResponse(NamedTuple):
    """The response to a write, without the header, which differs between members."""

    revision: int
    body: bytes


class Receipts:
    """Stores the outcome of each client writer's last write, so a retry is not applied again."""

    def __init__(self, save: Save) -> None:
        self._save = save
        self.limit = RECEIPTS_MAX
        self.large_limit = LARGE_BYTES
        #: The serial number of the newest receipt, the stored outcome of a write.
        self.count = 0
        self._dropped = self._dropped_doubted = self._large_bytes = 0
        #: The receipt (stored outcome) of each writer's last write by writer id, oldest first;
        #: `_large` has the sizes of the large receipts in the same order.
        self._all: OrderedDict[bytes, bytes] = OrderedDict()
        self._large: OrderedDict[bytes, int] = OrderedDict()

    def load(self, meta: Mapping[bytes, bytes]) -> None:
        """Load the receipts from the store's table `meta`."""
        found = {k[len(RECEIPT_KEY) :]: v for k, v in meta.items() if k.startswith(RECEIPT_KEY)}
        self._dropped, self._dropped_doubted = _DROPPED.unpack(found.pop(b"", bytes(_DROPPED.size)))
        self._all = OrderedDict(sorted(found.items(), key=lambda item: item[1]))
        self._large = OrderedDict(
            (k, len(v)) for k, v in self._all.items() if len(v) > SMALL_RECEIPT_BYTES
        )
        self._large_bytes = sum(self._large.values())
        self.count = _HEAD.unpack_from(max(found.values()))[0] if found else 0

    def find(self, write: WriteRequest, user: bytes) -> StoredResponse | None:
        """Return the stored response if a write is a retry, else None. Raises RpcError."""
        receipt = self._all.get(write.writer)
        if receipt is None:
            dropped = self._dropped if write.doubted else self._dropped_doubted
            if dropped <= write.since <= self.count:
                return None
            raise forgotten()
        _, sequence, _, code, revision, length = _HEAD.unpack_from(receipt)
        if write.sequence > sequence and write.since <= self.count:
            return None
        if write.sequence != sequence:
            raise forgotten()
        body_at = _HEAD.size + length
        if code == _NO_RESPONSE or receipt[_HEAD.size : body_at] != user:
            raise RpcError(Code.UNAVAILABLE, ANSWER_DROPPED)
        if code:
            raise RpcError(code, receipt[body_at:].decode())
        return StoredResponse(revision, receipt[body_at:])

    def add(self, write: WriteRequest, user: bytes, code: int, revision: int, body: bytes) -> None:
        """Store a write's outcome for its retries, in place of its writer's previous outcome."""
        self.count += 1
        writer = write.writer
        head = _HEAD.pack(self.count, write.sequence, write.doubted, code, revision, len(user))
        size = len(head) + len(user) + len(body)
        if self._large:
            self._large_bytes -= self._large.pop(writer, 0)
        self._set(
            writer, head + user + body if size <= self.large_limit else _without_response(head)
        )
        self._all.move_to_end(writer)
        if SMALL_RECEIPT_BYTES < size <= self.large_limit:
            self._large[writer] = size
            self._large_bytes += size
            while self._large_bytes > self.large_limit:
                self._drop_response()
        if len(self._all) > self.limit:
            self._drop_receipt()

    def _set(self, writer: bytes, receipt: bytes) -> None:
        self._all[writer] = receipt
        self._save(META_TABLE, RECEIPT_KEY + writer, receipt)

    def _drop_response(self) -> None:
        writer, size = self._large.popitem(last=False)
        self._large_bytes -= size
        self._set(writer, _without_response(self._all[writer]))

    def _drop_receipt(self) -> None:
        writer, receipt = self._all.popitem(last=False)
        self._large_bytes -= self._large.pop(writer, 0)
        self._dropped, _, doubted = _HEAD.unpack_from(receipt)[:3]
        if doubted:
            self._dropped_doubted = self._dropped
        self._save(META_TABLE, RECEIPT_KEY + writer, None)
        self._save(META_TABLE, RECEIPT_KEY, _DROPPED.pack(self._dropped, self._dropped_doubted))


def _without_response(receipt: bytes) -> bytes:
    return _HEAD.pack(*_HEAD.unpack_from(receipt)[:3], _NO_RESPONSE, 0, 0)


def forgotten() -> RpcError:
    """Return the error for a write that may have been applied before, but has no receipt."""
    return RpcError(Code.UNAVAILABLE, FORGOTTEN)
