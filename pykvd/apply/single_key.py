"""Ranges and Puts of one key, recognised in their bytes: most requests are of these kinds.

They are not decoded as messages. All others, and other encodings of the same ones, take the general
way (`mvcc.ranges`, `apply.writes`); both give the same answers.
"""

from typing import Final

from pykvd.mvcc.record import read_varint
from pykvd.pb.rpc_pb2 import PutRequest

#: RangeResponse.count = 1.
_ONE: Final = b"\x20\x01"


def key_in(request: bytes) -> bytes | None:
    """The key of a serialized RangeRequest that has nothing else, None for any other.

    That is how clients ask for one key. One of 128 bytes and more is not looked for.
    """
    if len(request) > 2 and request[0] == 10 and request[1] == len(request) - 2 < 128:
        return request[2:]
    return None


def encode_found(framed: bytes | None) -> bytes:
    """What follows the header of the RangeResponse, from the key's record; None for no key."""
    return framed + _ONE if framed else b""


class PlainPut:
    """A Put of a key and a value, without options."""

    __slots__ = ("key", "payload", "value")

    def __init__(self, payload: bytes, key: bytes, value: bytes) -> None:
        self.payload = payload
        self.key = key
        self.value = value

    @property
    def message(self) -> PutRequest:
        """The request as a message, for code that needs more than running it."""
        return PutRequest.FromString(self.payload)

    def SerializeToString(self) -> bytes:  # noqa: N802
        """As `Message.SerializeToString`."""
        return self.payload


def plain_put(request: bytes) -> PlainPut | None:
    """Recognise a serialized PutRequest with a key and a value; None for any other."""
    try:
        size, start = (request[1], 2) if request[1] < 128 else read_varint(request, 1)
        end = start + size
        if not size or request[0] != 0x0A or request[end] != 0x12:
            return None
        key = request[start:end]
        size = request[end + 1]
        if size < 128:
            start = end + 2
        elif (high := request[end + 2]) < 128:
            size, start = size - 128 + high * 128, end + 3
        else:
            size, start = read_varint(request, end + 1)
    except IndexError:
        return None
    return PlainPut(request, key, request[start:]) if start + size == len(request) else None
