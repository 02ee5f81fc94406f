"""Converts between a model of settings and its keys, one for each field. pydantic validates."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from pykvd.client.core.misuse import quoted
from pykvd.client.errors import InvalidSettings

try:
    from pydantic import TypeAdapter, ValidationError
    from pydantic_core import PydanticSerializationError, from_json, to_json

    from pykvd.client.settings.fields import contents, fields_of, has_ambiguous_alias
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        f"settings need pydantic, the extra `settings`: {missing}",
        name=missing.name,
    ) from None

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

M = TypeVar("M")

_ONE_LINE: Final = re.compile(r"([^\r\n]+)\r?\n")


class SettingsModel(Generic[M]):
    """A dataclass or pydantic model whose fields are each stored in the key `<prefix><field>`."""

    def __init__(self, kind: type[M], prefix: bytes) -> None:
        self.prefix = prefix
        self._fields = fields_of(kind)
        self.names = list(self._fields)
        self._adapter: TypeAdapter[M] = TypeAdapter(kind)
        #: Whether a nested value may also name its fields by their aliases, as `put_json` does.
        #: pydantic prefers an alias to a name, which is harmless unless the two can be confused.
        self._takes_aliases = not has_ambiguous_alias(self._adapter.core_schema)

    def key(self, name: str) -> bytes:
        """The key of a field."""
        return self.prefix + name.encode()

    # From keys to fields

    def parse(self, stored: Mapping[str, bytes]) -> M:
        """Validate the stored values of the fields, and ignore others. Raises InvalidSettings."""
        return self._parsed(stored)[0]

    def accepts(self, stored: Mapping[str, bytes]) -> bool:
        """Whether these stored values, keyed by field name, pass the model's validation."""
        try:
            self.parse(stored)
        except InvalidSettings:
            return False
        return True

    def _parsed(self, stored: Mapping[str, bytes]) -> tuple[M, dict[str, object]]:
        """Return the settings, and the input that pydantic has accepted for each field."""
        inputs: dict[str, object] = {
            name: self._text(name, data) for name, data in stored.items() if name in self._fields
        }
        try:
            return self._validated(inputs), inputs
        except InvalidSettings as error:
            refused = error.fields
        # A value is plain text, as people type it. It counts as JSON if its field refuses the text.
        for name in inputs.keys() & refused:
            with suppress(ValueError):
                inputs[name] = from_json(stored[name])
        return self._validated(inputs), inputs

    def _text(self, name: str, data: bytes) -> str:
        """Decode a value, without the line end that `echo` and editors add to a single line."""
        try:
            text = data.decode()
        except UnicodeDecodeError:
            raise InvalidSettings(f"{quoted(self.key(name))}: it is not UTF-8", [name]) from None
        line = _ONE_LINE.fullmatch(text)
        return line[1] if line and not self._fields[name].is_bytes else text

    def _validated(self, inputs: Mapping[str, object]) -> M:
        try:
            data = to_json(self._by_alias(inputs))
            return self._adapter.validate_json(data, by_alias=self._takes_aliases, by_name=True)
        except ValidationError as error:
            # Only the messages, because pydantic's own text quotes values, which may be secret.
            faults = [(self._by_name(each["loc"]), each["msg"]) for each in error.errors()]
        except Exception as error:  # noqa: BLE001 - a validator of the program may raise anything
            faults = [([], f"the model raises {type(error).__name__}")]
        text = "; ".join(f"{quoted(self.key('.'.join(place)))}: {why}" for place, why in faults)
        raise InvalidSettings(text, [place[0] for place, _ in faults if place])

    def _by_alias(self, inputs: Mapping[str, object]) -> dict[str, Any]:
        """Key the inputs as the model expects them, by name or by alias; an alias may be nested."""
        moved: dict[str, Any] = {}
        for name, value in inputs.items():
            *parents, last = self._fields[name].path
            place = moved
            for step in parents:
                place = place.setdefault(step, {})
            place[last] = value
        return moved

    def _by_name(self, location: Sequence[str | int]) -> list[str]:
        """Replace the alias at the start of an error's location by the name of its field."""
        steps = [*map(str, location)]
        paths = [(name, field.path) for name, field in self._fields.items()]
        paths += [(name, path) for name, field in self._fields.items() for path in field.aliases]
        for name, path in paths:
            if tuple(steps[: len(path)]) == path:
                return [name, *steps[len(path) :]]
        return steps

    # From fields to keys

    def changed(
        self, stored: Mapping[str, bytes], changes: Mapping[str, object]
    ) -> dict[str, bytes | None]:
        """Encode the fields in `changes` for storing; a result of None means to delete the key.

        Raises ValueError if a field is unknown or would be read back as another value, or if the
        changes together with the `stored` values are invalid.
        """
        if unknown := changes.keys() - self._fields.keys():
            raise ValueError(f"{min(unknown)}: the settings have no such field")
        try:
            return self._checked_writes(stored, changes, by_alias=False)
        except ValueError:
            # Try again with aliases, because pydantic's `BaseSettings` accepts the fields of a
            # nested model only under their aliases.
            with suppress(ValueError):
                return self._checked_writes(stored, changes, by_alias=True)
            raise

    def _checked_writes(
        self, stored: Mapping[str, bytes], changes: Mapping[str, object], *, by_alias: bool
    ) -> dict[str, bytes | None]:
        writes = {name: self._encoded(name, changes[name], by_alias=by_alias) for name in changes}
        merged = {name: data for name, data in {**stored, **writes}.items() if data is not None}
        result, inputs = self._parsed(merged)
        for name, value in changes.items():
            if not self._reads_back(name, value, getattr(result, name), inputs):
                raise ValueError(
                    f"{name}: the {type(value).__name__} would be read back as another value. "
                    "Give the text or the plain data that the field's type and validators expect"
                )
        return writes

    def _encoded(self, name: str, value: Any, *, by_alias: bool) -> bytes | None:
        if value is None and self._fields[name].default is None:
            return None
        if hasattr(value, "get_secret_value"):
            value = value.get_secret_value()
        try:
            data = to_json(value, by_alias=by_alias)
        except PydanticSerializationError:
            raise ValueError(f"{name}: the {type(value).__name__} has no form as JSON") from None
        return text.encode() if isinstance(text := from_json(data), str) else data

    def _reads_back(
        self, name: str, given: object, read: object, inputs: Mapping[str, object]
    ) -> bool:
        """Whether `read`, a field's value after encoding and parsing, matches the `given` value.

        It also matches if the model itself converts `given` to `read`: for example a text to a
        path, or a dict to a nested model, also inside a list. A text that the field reads as JSON
        is stored as it is given, so it matches too.
        """
        if contents(read) == contents(given):
            return True
        if isinstance(given, str) and not isinstance(inputs[name], str):
            return True
        if type(read) is type(given) and not isinstance(given, list | tuple | set | dict):
            return False
        try:
            direct = self._by_alias({**inputs, name: given})
            made = self._adapter.validate_python(
                direct, strict=False, by_alias=self._takes_aliases, by_name=True
            )
        except Exception:  # noqa: BLE001 - a validator of the program may raise anything
            return False
        return contents(read, given) == contents(getattr(made, name), given)
