"""Tags the parts of a transaction with the namespace in which they were made. No I/O.

Programs use conditions and operations as protobuf messages, which take no attributes. So the
*namespace tag* is a field that the API does not have. Copies keep the tag, and a commit removes it.
A *guard* is the tagged Txn comparison that `held()` of a lock or the like returns: it is true while
the lock is held. If that takes two comparisons, the guard carries the second, its *companion*, in
the same field as the tag.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pykvd.pb.rpc_pb2 import Compare, TxnRequest

if TYPE_CHECKING:
    from google.protobuf.message import Message

# The number of the extra protobuf field in which an operation records its namespace. Protobuf
# reserves this number, so no release of etcd's API can use it.
_FIELD: Final = 19_000
_TAG: Final = b"\xc2\xa3\x09"
"""The number `_FIELD` with the type bytes, as protobuf encodes them."""
_GUARD_FIELDS: Final = 2
"""The number of `_FIELD` entries that `set_guard` writes: the namespace, and the key."""


def set_origin(part: Message, prefix: bytes) -> None:
    """Tag a transaction's operation or condition with the namespace in which it was made."""
    part.MergeFromString(_encoded(prefix))


@lru_cache
def _encoded(data: bytes) -> bytes:
    length_and_data = Compare(value=data).SerializeToString()[1:]
    return _TAG + length_and_data


def origin_of(part: Message) -> bytes | None:
    """The namespace prefix with which `set_origin` has tagged an operation or condition, if any."""
    fields = UnknownFieldSet(part)
    return bytes(fields[0].data) if fields and fields[0].field_number == _FIELD else None


def set_guard(condition: Compare, prefix: bytes) -> None:
    """Tag a condition on a lock's key with its namespace, for use in Txns of other namespaces."""
    condition.MergeFromString(_encoded(prefix) + _encoded(condition.key))


def guarded_key(condition: Compare) -> bytes:
    """Return a condition's key with its namespace, if `set_guard` tagged that key; else empty."""
    fields = UnknownFieldSet(condition)
    is_tagged = len(fields) >= _GUARD_FIELDS and fields[0].field_number == _FIELD
    if is_tagged and fields[1].data == condition.key:
        return bytes(fields[0].data) + condition.key
    return b""


def set_companion(guard: Compare, companion: Compare) -> None:
    """Attach a companion to a guard, for a `held()` that must compare two keys."""
    # Bypass the cache of `_encoded`: each companion is used once, and would only evict entries.
    guard.MergeFromString(_encoded.__wrapped__(companion.SerializeToString()))


def companion_of(condition: Compare) -> Compare | None:
    """Return the second comparison that `set_companion` has attached to a guard, if any."""
    fields = UnknownFieldSet(condition)
    has_one = len(fields) > _GUARD_FIELDS and fields[_GUARD_FIELDS].field_number == _FIELD
    return Compare.FromString(fields[_GUARD_FIELDS].data) if has_one else None


def resolved(request: TxnRequest) -> TxnRequest:
    """Copy a Txn for sending, without the hidden fields that record its operations' namespaces.

    The keys that `set_guard` has tagged get their namespace's prefix.
    """
    copy = TxnRequest()
    copy.CopyFrom(request)
    copy.DiscardUnknownFields()
    # If dropping the unknown fields has changed the size, some of them may record a condition's
    # namespace, which must be added to its key. Most requests have none, and comparing sizes is
    # quicker than searching.
    if copy.ByteSize() != request.ByteSize():
        _complete_guards(request, copy)
    return copy


def _complete_guards(tagged: TxnRequest, copy: TxnRequest) -> None:
    for at, condition in enumerate(tagged.compare[:]):
        if key := guarded_key(condition):
            copy.compare[at].key = key
    for branch in ("success", "failure"):
        for at, operation in enumerate(getattr(tagged, branch)[:]):
            if operation.HasField("request_txn"):
                _complete_guards(operation.request_txn, getattr(copy, branch)[at].request_txn)
