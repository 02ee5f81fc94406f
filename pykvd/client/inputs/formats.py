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
        return json.dumps(value, ensure_ascii=False, allow_nan=False, default=_fields_of).encode()
    except TypeError as error:
        raise TypeError(f"value: {error}") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"value: {error}") from None


def _fields_of(value: Any) -> object:
    """Turn a dataclass or a pydantic model into what `json` can encode."""
    import dataclasses  # noqa: PLC0415

    if not isinstance(value, type):
        if hasattr(value, "model_dump"):
            dumped = value.model_dump(mode="json", by_alias=True)
            if b'"**********"' in as_json(dumped):
                name = type(value).__name__
                raise ValueError(
                    f"{name} has a secret, which would be stored as asterisks: pass a dict"
                )
            return dumped
        if dataclasses.is_dataclass(value):
            return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
