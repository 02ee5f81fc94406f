"""Marks the parts of a transaction that belong to a namespace of their own. Pure.

Programs use conditions and operations as protobuf messages, which take no attributes. So the mark
is a field that the API does not have. Copies keep it, and a commit removes it.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pykvd.pb.rpc_pb2 import Compare

if TYPE_CHECKING:
    from google.protobuf.message import Message

_FIELD: Final = 19_000  # reserved by protobuf, so no release of the API can use it
_TAG: Final = b"\xc2\xa3\x09"
"""That field with the type bytes, as protobuf encodes it."""


def set_origin(part: Message, prefix: bytes) -> None:
    """Record the namespace in which a part was made."""
    part.MergeFromString(_encoded(prefix))


@lru_cache
def _encoded(prefix: bytes) -> bytes:
    length_and_prefix = Compare(value=prefix).SerializeToString()[1:]
    return _TAG + length_and_prefix


def origin_of(part: Message) -> bytes | None:
    """The prefix that `set_origin` has recorded, if any."""
    fields = UnknownFieldSet(part)
    return bytes(fields[0].data) if fields and fields[0].field_number == _FIELD else None
