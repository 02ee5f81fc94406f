"""Checks arguments before anything is sent; errors name the field."""

from __future__ import annotations

import math
import os
from collections.abc import Iterable
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from pykvd.common import clocks
from pykvd.common.etcd.keyrange import ends_within_name
from pykvd.common.files.directories import path_meant

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from pykvd.common.clocks import Duration

T = TypeVar("T")

Data = str | bytes
"""Keys and values: bytes, or text that is sent as UTF-8."""

INT64_MAX: Final = 2**63 - 1
UINT64_MAX: Final = 2**64 - 1
MAX_REQUEST_BYTES: Final = 2 << 20
"""The client refuses larger requests. This matches the default limit of servers, which is slightly
above 1.5 MiB.
"""


MAX_SECONDS: Final = 1e9
"""The longest timeout: the system's clocks do not support infinite ones."""
CACHE_BYTES: Final = 32 << 20
"""The default size limit of the read cache of a client of `pykvd.open`."""
MAX_TTL: Final = 9_000_000_000


class HasId(Protocol):
    """A granted lease."""

    @property
    def id(self) -> int:
        """The lease id."""


def data(field: str, given: object) -> bytes:
    """Convert a key or value to bytes; raises TypeError or ValueError."""
    if isinstance(given, bytes):
        return given
    if isinstance(given, str):
        return text(field, given).encode()
    raise TypeError(f"{field}: expected str or bytes, got {type(given).__name__}")


def key(field: str, given: object) -> bytes:
    """Convert a key, which must not be empty, to bytes; raises TypeError or ValueError."""
    found = given.encode() if type(given) is str and given.isascii() else data(field, given)
    if not found:
        raise ValueError(f"{field}: must not be empty")
    return found


def keys(field: str, given: Iterable[Data]) -> list[bytes]:
    """Convert several keys to bytes and drop duplicates; raises TypeError or ValueError."""
    return list(dict.fromkeys(key(field, one) for one in several(field, given)))


def text(field: str, given: object) -> str:
    """Check that an argument is a string that UTF-8 can encode; raises TypeError or ValueError."""
    if not isinstance(given, str):
        raise TypeError(f"{field}: expected str, got {type(given).__name__}")
    try:
        given.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"{field}: {given!r} is not valid text: {error.reason}") from None
    return given


def path(field: str, given: object) -> str:
    """Return a path argument as a string with `~` expanded; raises TypeError or ValueError."""
    if not isinstance(given, str | os.PathLike):
        raise TypeError(f"{field}: expected str or a path, got {type(given).__name__}")
    with suppress(UnicodeEncodeError):
        if (name := os.fsencode(given)) and b"\0" not in name:
            return path_meant(given)
    raise ValueError(f"{field}: {given!r} is not the name of a file")


def several(field: str, given: Iterable[T]) -> list[T]:
    """Return an iterable argument as a list; raises TypeError for a single string."""
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise TypeError(f"{field}: expected a list, got {type(given).__name__}")
    return list(given)


def choice(field: str, given: object, choices: Iterable[str]) -> str:
    """Check that an argument is one of `choices`; raises ValueError."""
    words = list(choices)
    if not isinstance(given, str) or given not in words:
        raise ValueError(f"{field}: {given!r} is not one of {', '.join(words)}")
    return given


def check_namespace(field: str, given: object) -> None:
    """Refuse a namespace such as `/tenants/1`, which would also match `/tenants/10`.

    Only a `str` is checked: bytes may be an ID of fixed length, which needs no separator.
    """
    if isinstance(given, str) and ends_within_name(key(field, given)):
        raise ValueError(
            f"{field}: if keys exist under {given!r} already, pass any_prefix=True to the client's "
            f"`namespace`, because adding a slash would hide them. Otherwise use {given + '/'!r}: "
            f"{given!r} ends within a name, so it also lists and deletes the keys of "
            f"{given + '0/'!r}"
        )


def flag(field: str, given: object) -> bool:
    """Check that an argument is True or False; raises TypeError."""
    if not isinstance(given, bool):
        raise TypeError(f"{field}: expected bool, got {type(given).__name__}")
    return given


def integer(field: str, given: object, low: int = 0, high: int = INT64_MAX) -> int:
    """Check that an argument is an integer within bounds; raises TypeError or ValueError."""
    if not isinstance(given, int) or isinstance(given, bool):
        raise TypeError(f"{field}: expected int, got {type(given).__name__}")
    if not low <= given <= high:
        raise ValueError(f"{field}: {given} is not between {low} and {high}")
    return given


def lease(given: object, field: str = "lease") -> int:
    """The id of a lease, given as an id or as a lease object; 0 for None."""
    if given is None:
        return 0
    number: object = given if isinstance(given, int) else getattr(given, "id", given)
    if not isinstance(number, int) or isinstance(number, bool):
        raise TypeError(f"{field}: expected a lease or its id, got {type(given).__name__}")
    return integer(field, number, -INT64_MAX - 1)


def seconds(field: str, given: object, most: float = MAX_SECONDS) -> float:
    """Convert a positive duration to seconds; raises TypeError or ValueError."""
    if isinstance(given, timedelta):
        given = given.total_seconds()
    elif not isinstance(given, int | float) or isinstance(given, bool):
        raise TypeError(f"{field}: expected seconds or a timedelta, got {type(given).__name__}")
    if not 0 < given <= most:
        raise ValueError(f"{field}: {given} is not above 0 and up to {most:g}")
    return given


def delay(field: str, given: object) -> float:
    """Convert a delay to seconds, a negative one to 0; raises TypeError or ValueError."""
    number = given.total_seconds() if isinstance(given, timedelta) else given
    return 0 if isinstance(number, int | float) and number <= 0 else seconds(field, given)


def ttl(given: object, field: str = "ttl") -> int:
    """A time to live, rounded up to whole seconds; raises TypeError or ValueError."""
    return math.ceil(seconds(field, given, MAX_TTL))


def deadline(timeout: Duration | None) -> float | None:
    """When a wait with this timeout ends, on the clock of `time.monotonic()`; None for never."""
    return None if timeout is None else clocks.monotonic() + seconds("timeout", timeout)


def request_limit(of_server: int) -> int:
    """Return `max_request_bytes` for a client that knows the limit of its server."""
    return max(MAX_REQUEST_BYTES, of_server)


def message(request: Message, limit: int) -> bytes:
    """Serialize a request; above `limit`, raises a ValueError that names its largest field."""
    serialized = request.SerializeToString()
    if (size := len(serialized)) > limit:
        fields = {each.name: value for each, value in request.ListFields()}
        field = max(fields, key=lambda name: _size(fields[name]))
        raise ValueError(f"{field}: a request of {size} bytes is above the limit of {limit}")
    return serialized


def _size(value: object) -> int:
    """About how many bytes the value of a message's field has."""
    if isinstance(value, bytes | str):
        return len(value)
    if isinstance(value, Iterable):
        return sum(map(_size, value))
    return int(value.ByteSize()) if hasattr(value, "ByteSize") else 0
