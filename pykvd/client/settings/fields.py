"""What settings need to know about the fields of a dataclass or of a pydantic model."""

from __future__ import annotations

import dataclasses
import math
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import repeat
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    NamedTuple,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from pydantic import AliasChoices, AliasPath, BaseModel, SecretBytes

if TYPE_CHECKING:
    from pydantic.fields import FieldInfo

#: The types of pydantic's core schemas that list fields.
_WITH_FIELDS = ("model-fields", "dataclass-args", "typed-dict")


class Field(NamedTuple):
    """One field of the dataclass or pydantic model that defines a program's settings."""

    default: object
    """The default; for a field without one, `dataclasses.MISSING` or `PydanticUndefined`."""
    path: tuple[str, ...]
    """The dict keys that lead to the field in pydantic's input: its name, or an alias."""
    is_bytes: bool
    aliases: Sequence[tuple[str, ...]] = ()
    """The paths of its aliases, by which pydantic's errors may name the field."""


def fields_of(kind: object) -> dict[str, Field]:
    """Return the fields of a dataclass or pydantic model, keyed by name; else raise TypeError."""
    if isinstance(kind, type) and issubclass(kind, BaseModel):
        return {
            name: Field(
                each.default, _path(kind, name), _has_bytes(each.annotation), _aliases(each)
            )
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


def _path(kind: type[BaseModel], name: str) -> tuple[str, ...]:
    """Return the dict keys that lead to a field in pydantic's input.

    That is the field's name. But a model with its own `__init__`, such as a `BaseSettings`, follows
    its own configuration, by which it may accept only an alias.
    """
    config = kind.model_config
    takes_names = config.get("validate_by_name") or config.get("populate_by_name")
    if takes_names or not kind.__pydantic_custom_init__:
        return (name,)
    aliases = _aliases(kind.model_fields[name])
    uses = Counter(path for each in kind.model_fields.values() for path in _aliases(each))
    # An alias that several fields share would give them all the same value.
    return min(aliases, key=uses.__getitem__, default=(name,))


def _aliases(field: FieldInfo) -> list[tuple[str, ...]]:
    """Return the dict keys of each of a field's aliases, except those that index a list."""
    alias = field.validation_alias
    choices = alias.choices if isinstance(alias, AliasChoices) else [alias]
    paths = (each.path if isinstance(each, AliasPath) else [each] for each in choices)
    return [tuple(map(str, each)) for each in paths if all(isinstance(s, str) for s in each)]


def has_ambiguous_alias(schema: object) -> bool:
    """Whether a field anywhere in a pydantic core schema has another field's name as its alias."""
    if isinstance(schema, list):
        return any(map(has_ambiguous_alias, schema))
    if not isinstance(schema, dict):
        return False
    fields = schema.get("fields", {}) if str(schema.get("type")) in _WITH_FIELDS else {}
    named = fields if isinstance(fields, dict) else {each["name"]: each for each in fields}
    for name, field in named.items():
        if _first_steps(field.get("validation_alias")) & (named.keys() - {name}):
            return True
    return any(map(has_ambiguous_alias, schema.values()))


def _first_steps(alias: Any) -> set[object]:
    """Return the first key of each path in a core schema's alias: a key, a path, or paths."""
    if not isinstance(alias, list):
        return {alias}
    return {path[0] for path in alias} if isinstance(alias[0], list) else {alias[0]}


def _has_bytes(annotation: Any) -> bool:
    """Whether a type is or contains bytes, also behind a `NewType` or a `type` statement."""
    if annotation in (bytes, "bytes", bytearray, SecretBytes):
        return True
    if get_origin(annotation) is Annotated:
        return _has_bytes(get_args(annotation)[0])
    named = getattr(annotation, "__supertype__", getattr(annotation, "__value__", None))
    return named is bytes or any(map(_has_bytes, get_args(annotation)))


def contents(value: Any, source: object = None) -> object:
    """Return a value as plain data that `==` compares by content, including secrets and NaN.

    `source` is the data from which the value was made. Where that is a dict, the fields that a
    `default_factory` has filled are left out, since a factory may give another value each time.
    """
    if hasattr(value, "get_secret_value"):
        return contents(value.get_secret_value())
    if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
        value = _field_values(value, source)
    if isinstance(value, Mapping):
        sources = source if isinstance(source, Mapping) else None
        return {
            key: contents(each, None if sources is None else sources.get(key, {}))
            for key, each in value.items()
        }
    if isinstance(value, list | tuple):
        is_parallel = isinstance(source, list | tuple) and len(source) == len(value)
        return list(
            map(contents, value, cast("list[object]", source) if is_parallel else repeat(source))
        )
    return (math.nan,) if isinstance(value, float) and math.isnan(value) else value


def _field_values(value: Any, source: object) -> dict[str, object]:
    """Return the fields of a model or dataclass by name; `contents` says which are left out."""
    if isinstance(value, BaseModel):
        values = dict(value)
        fields = type(value).model_fields
        made = {name for name in fields if fields[name].default_factory} - value.model_fields_set
    else:
        declared = dataclasses.fields(value)
        values = {each.name: getattr(value, each.name) for each in declared}
        made = {each.name for each in declared if each.default_factory is not dataclasses.MISSING}
    omitted = made - source.keys() if isinstance(source, Mapping) else set()
    return {name: each for name, each in values.items() if name not in omitted}
