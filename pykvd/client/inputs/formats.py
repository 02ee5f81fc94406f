"""Values as text and as JSON; `json` is imported late, so that other programs start sooner."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from pykvd.client.values import KeyValue

T = TypeVar("T")


def text_of(found: KeyValue | None, default: T) -> str | T:
    """Decode a key's value as UTF-8; raises a ValueError that names the key."""
    if found is None:
        return default
    try:
        return found.value.decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"the value of {found.key!r} is not UTF-8: {error.reason}") from None


def json_of(found: KeyValue | None, default: Any) -> Any:
    """Decode a key's value as JSON; raises a ValueError that names the key."""
    import json  # noqa: PLC0415

    if found is None:
        return default
    try:
        return json.loads(found.value)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the value of {found.key!r} is not JSON: {error}") from None


def as_json(value: object) -> bytes:
    """Encode as standard JSON, so without NaN; raises TypeError or ValueError."""
    import json  # noqa: PLC0415

    try:
        return json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except TypeError as error:
        raise TypeError(f"value: {error}") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"value: {error}") from None
