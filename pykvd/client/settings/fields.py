"""What settings need to know about the fields of a dataclass or of a pydantic model."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple, get_args, get_origin, get_type_hints

from pydantic import AliasChoices, AliasPath, BaseModel, SecretBytes

if TYPE_CHECKING:
    from pydantic.fields import FieldInfo


class Field(NamedTuple):
    """One field of the dataclass or pydantic model that defines a program's settings."""

    default: object
    """The default; for a field without one, `dataclasses.MISSING` or `PydanticUndefined`."""
    path: tuple[str, ...]
    """The dict keys that lead to the field in pydantic's input: its alias, or else its name."""
    is_bytes: bool


def fields_of(kind: object) -> dict[str, Field]:
    """Return the fields of a dataclass or pydantic model, keyed by name; else raise TypeError."""
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        return {
            name: Field(each.default, _path(name, each), _has_bytes(each.annotation))
            for name, each in kind.model_fields.items()
        }
    if not (isinstance(kind, type) and dataclasses.is_dataclass(kind)):
        raise TypeError("model: expected the class of a dataclass or of a pydantic model")
    types = {each.name: each.type for each in dataclasses.fields(kind)}
    with suppress(NameError):  # an annotation names a class that is local to a function
        types = get_type_hints(kind)
    return {
        each.name: Field(each.default, (each.name,), _has_bytes(types[each.name]))
        for each in dataclasses.fields(kind)
        if each.init
    }


def _path(name: str, field: FieldInfo) -> tuple[str, ...]:
    """Return the dict keys that lead to a field in pydantic's input: its alias, or else its name.

    The alias comes first because a `BaseSettings` accepts a field with an alias only by that alias.
    """
    alias = field.validation_alias
    for choice in alias.choices if isinstance(alias, AliasChoices) else [alias]:
        steps = choice.path if isinstance(choice, AliasPath) else [choice]
        if all(isinstance(step, str) for step in steps):
            return tuple(map(str, steps))
    return (name,)


def _has_bytes(annotation: Any) -> bool:
    """Whether a type is or contains bytes, also behind a `NewType` or a `type` statement."""
    if annotation in (bytes, "bytes", bytearray, SecretBytes):
        return True
    if get_origin(annotation) is Annotated:
        return _has_bytes(get_args(annotation)[0])
    named = getattr(annotation, "__supertype__", getattr(annotation, "__value__", None))
    return named is bytes or any(map(_has_bytes, get_args(annotation)))


def contents(value: Any) -> object:
    """Return a value as plain data that `==` compares by content, including secrets and NaN."""
    if hasattr(value, "get_secret_value"):
        return contents(value.get_secret_value())
    if isinstance(value, BaseModel):
        return contents(dict(value))
    if dataclasses.is_dataclass(value):
        return {
            each.name: contents(getattr(value, each.name)) for each in dataclasses.fields(value)
        }
    if isinstance(value, Mapping):
        return {key: contents(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return list(map(contents, value))
    return (math.nan,) if isinstance(value, float) and math.isnan(value) else value
