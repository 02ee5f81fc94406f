"""What differs between the supported versions of protobuf. Not generated."""

from typing import Any


def is_repeated(field: Any) -> bool:
    """Whether a field descriptor is that of a list; protobuf 7 has dropped `label`."""
    found = getattr(field, "is_repeated", None)
    return bool(field.label == field.LABEL_REPEATED if found is None else found)
