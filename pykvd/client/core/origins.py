"""Marks the parts of a transaction that belong to a namespace of their own. Pure.

Programs use conditions and operations as protobuf messages, which take no attributes. So the mark
is a field that the API does not have. Copies keep it, and a commit removes it.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pykvd.pb.rpc_pb2 import Compare, TxnRequest

if TYPE_CHECKING:
    from google.protobuf.message import Message

_FIELD: Final = 19_000  # reserved by protobuf, so no release of the API can use it
_TAG: Final = b"\xc2\xa3\x09"
"""That field with the type bytes, as protobuf encodes it."""


def set_origin(part: Message, prefix: bytes) -> None:
    """Record the namespace in which a part was made."""
    part.MergeFromString(_encoded(prefix))


@lru_cache
def _encoded(data: bytes) -> bytes:
    length_and_data = Compare(value=data).SerializeToString()[1:]
    return _TAG + length_and_data


def origin_of(part: Message) -> bytes | None:
    """The prefix that `set_origin` has recorded, if any."""
    fields = UnknownFieldSet(part)
    return bytes(fields[0].data) if fields and fields[0].field_number == _FIELD else None


def set_guard(condition: Compare, prefix: bytes) -> None:
    """Record a condition's namespace and key. Programs still see the key without the prefix."""
    condition.MergeFromString(_encoded(prefix) + _encoded(condition.key))


def guarded_key(condition: Compare) -> bytes:
    """The complete key of a guard; empty for other conditions, or if the program has changed it."""
    fields = UnknownFieldSet(condition)
    if len(fields) == 2 and fields[0].field_number == _FIELD and fields[1].data == condition.key:
        return bytes(fields[0].data) + condition.key
    return b""


def resolved(request: TxnRequest) -> TxnRequest:
    """A copy to send outside of any namespace: guards have their complete keys, and no marks."""
    copy = TxnRequest()
    copy.CopyFrom(request)
    copy.DiscardUnknownFields()
    if copy.ByteSize() != request.ByteSize():  # most have no marks, and a search takes longer
        _complete_guards(request, copy)
    return copy


def _complete_guards(marked: TxnRequest, copy: TxnRequest) -> None:
    for at, condition in enumerate(marked.compare[:]):
        if key := guarded_key(condition):
            copy.compare[at].key = key
    for branch in ("success", "failure"):
        for at, operation in enumerate(getattr(marked, branch)[:]):
            if operation.HasField("request_txn"):
                _complete_guards(operation.request_txn, getattr(copy, branch)[at].request_txn)
