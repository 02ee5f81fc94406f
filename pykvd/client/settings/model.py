"""Converts between a model of settings and its keys, one for each field. pydantic validates."""

from __future__ import annotations

import dataclasses
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from pykvd.client.core.misuse import quoted
from pykvd.client.errors import InvalidSettings
from pykvd.client.inputs import formats

try:
    from pydantic import BaseModel, TypeAdapter, ValidationError
    from pydantic_core import from_json, to_json
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        f"settings need pydantic, the extra `settings`: {missing}",
        name=missing.name,
    ) from None

if TYPE_CHECKING:
    from collections.abc import Mapping

M = TypeVar("M")


class SettingsModel(Generic[M]):
    """A dataclass or pydantic model whose fields are stored under `prefix`."""

    def __init__(self, kind: type[M], prefix: bytes) -> None:
        self._prefix = prefix
        #: The default of each field, or a marker of its library if it has none.
        self.defaults: dict[str, object]
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            self.defaults = {name: each.default for name, each in kind.model_fields.items()}
        elif isinstance(kind, type) and dataclasses.is_dataclass(kind):
            self.defaults = {
                each.name: each.default for each in dataclasses.fields(kind) if each.init
            }
        else:
            raise TypeError("model: expected the class of a dataclass or of a pydantic model")
        self._adapter: TypeAdapter[M] = TypeAdapter(kind)

    def key(self, name: str) -> bytes:
        """The key of a field."""
        return self._prefix + name.encode()

    def parse(self, stored: Mapping[str, bytes]) -> M:
        """Validate the stored values of the fields, and ignore others. Raises InvalidSettings."""
        values: dict[str, object] = {
            name: self._text(name, data) for name, data in stored.items() if name in self.defaults
        }
        try:
            return self._validated(values)
        except InvalidSettings as error:
            refused = error.fields
        # A value is plain text, as people type it. It counts as JSON if its field refuses the text.
        for name in values.keys() & refused:
            with suppress(ValueError):
                values[name] = from_json(stored[name])
        return self._validated(values)

    def changed(
        self, stored: Mapping[str, bytes], changes: Mapping[str, object]
    ) -> dict[str, bytes | None]:
        """Return the values to store for `changes`; None deletes a key. Raises ValueError."""
        if unknown := changes.keys() - self.defaults.keys():
            raise ValueError(f"{min(unknown)}: the settings have no such field")
        writes = {name: self._encoded(name, value) for name, value in changes.items()}
        merged = {name: data for name, data in {**stored, **writes}.items() if data is not None}
        result = self.parse(merged)
        for name, value in changes.items():
            read = getattr(result, name)
            if value is None and read is not None:
                raise ValueError(f"{name}: None would be read as the text 'null'")
            # A field such as `list[str] | str` accepts the JSON of a list as plain text.
            if isinstance(read, str) and read.encode() == writes[name] == _json(value):
                raise ValueError(
                    f"{name}: the {type(value).__name__} would be read as text, because the "
                    "field's type allows text"
                )
        return writes

    def _encoded(self, name: str, value: object) -> bytes | None:
        if value is None and self.defaults[name] is None:
            return None
        data = _json(value)
        if isinstance(text := from_json(data), str):
            return text.encode()
        formats.refuse_masked(name, data)
        return data

    def _text(self, name: str, data: bytes) -> str:
        try:
            return data.decode()
        except UnicodeDecodeError:
            raise InvalidSettings(f"{quoted(self.key(name))}: it is not UTF-8", [name]) from None

    def _validated(self, values: Mapping[str, object]) -> M:
        try:
            return self._adapter.validate_json(to_json(values), by_alias=False, by_name=True)
        except ValidationError as error:
            # Only the messages, because pydantic's own text quotes values, which may be secret.
            faults = [([*map(str, each["loc"])], each["msg"]) for each in error.errors()]
        except Exception as error:  # noqa: BLE001 - a validator of the program may raise anything
            faults = [([], f"the model raises {type(error).__name__}")]
        text = "; ".join(f"{quoted(self.key('.'.join(place)))}: {why}" for place, why in faults)
        raise InvalidSettings(text, [place[0] for place, _ in faults if place])


def _json(value: object) -> bytes:
    if hasattr(value, "get_secret_value"):
        value = value.get_secret_value()
    return to_json(value, by_alias=False)
