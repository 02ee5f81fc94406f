"""Defines options: the kind of value, and the names in command lines, variables and files.

The groups of options (`member`, `clustering`, ...) are `Options` whose fields `option()` makes.
Flags, variables, the configuration file and the help text are all derived from them.
"""

from __future__ import annotations

import math
import os
import re
from dataclasses import FrozenInstanceError, dataclass, field, fields, is_dataclass
from datetime import timedelta
from functools import partial
from inspect import Parameter, Signature
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, NoReturn, TypeVar, dataclass_transform

from pykvd.common.gotext import durations
from pykvd.common.gotext.numbers import NumberError, parse_size, parse_uint
from pykvd.common.hints import with_hint
from pykvd.config.errors import ConfigError
from pykvd.config.urls import URL, format_urls, parse_urls
from pykvd.config.values import (
    format_duration,
    format_timedelta,
    parse_bool,
    parse_duration,
    parse_integer,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from dataclasses import Field
    from typing import ClassVar

T = TypeVar("T")

_METADATA_KEY = "option"
_AUTO = "auto"
_COLLECTIONS = (tuple, list, set, frozenset)


class Kind(NamedTuple, Generic[T]):
    """The type of an option's value: how it is parsed, printed, and checked in a file.

    - name: the type's name in the help text.
    - parse: converts the text of a flag or variable; ValueError has the reason.
    - show: converts a value back to text.
    - file_type: the type in a configuration file, as a Go type name for error texts.
    - low, high: the range of an integer in a file.
    - timedelta_as_text: whether a `timedelta` is accepted, by giving its text to `parse`.
    - int_as_text: whether an `int` is accepted in the same way.
    """

    name: str
    parse: Callable[[str], T]
    show: Callable[[T], str]
    file_type: str = "string"
    low: int = 0
    high: int = 0
    timedelta_as_text: bool = False
    int_as_text: bool = False


def _integer(file_type: str, low: int, high: int) -> Kind[int]:
    def parse(text: str) -> int:
        return parse_integer(text, low, high)

    return Kind("number", parse, str, file_type, low, high)


def sized(kind: Kind[int]) -> Kind[int]:
    """Extend an integer type of option to accept a size with a unit, such as 8GB."""

    def parse(text: str) -> int:
        size = parse_size(text)
        return kind.parse(text if size is None else str(size))

    return kind._replace(parse=parse)


def _counted(unit: int) -> Kind[int]:
    """A type of option that holds a duration as a whole number of `unit` nanoseconds.

    A bare number counts that unit, as in etcd.
    """

    def parse(text: str) -> int:
        return UINT.parse(durations.as_count(text, unit))

    return UINT._replace(parse=parse, timedelta_as_text=True)


def _parse_uint32(text: str) -> int:
    """Parse a 32-bit unsigned flag, with the error texts of etcd's own parser for that type."""
    value = parse_uint(text, 0)
    if value >= 2**32:
        raise NumberError("ParseUint", text, "value out of range")
    return value


def _parse_flag_duration(text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError:
        raise ValueError("parse error") from None


def _parse_list(text: str) -> tuple[str, ...]:
    return tuple(text.split(",")) if text else ()


def _parse_set(text: str) -> tuple[str, ...]:
    return tuple(sorted(set(_parse_list(text))))


#: Matches a CORS origin whose scheme is not http or https, such as a desktop application's
#: `app://.`.
_OTHER_ORIGIN = re.compile(r"(?!https?:)[a-z][a-z0-9+.-]*://[^/\s]*", re.IGNORECASE)


def _parse_origins(text: str) -> tuple[str, ...]:
    if text == "*":
        return ("*",)
    items = {each.strip() for each in text.split(",")} if text else set()
    return tuple(sorted(e if _OTHER_ORIGIN.fullmatch(e) else str(URL.parse(e)) for e in items))


def choice(*values: str) -> Kind[str]:
    """A type of option that takes exactly one of the given words, case-sensitive."""

    def parse(text: str) -> str:
        if text not in values:
            raise ValueError("invalid value")
        return text

    return Kind("|".join(filter(None, values)), parse, str)


TEXT: Kind[str] = Kind("string", str, str)
PATH: Kind[str] = Kind("path", str, str)
BOOL: Kind[bool] = Kind("bool", parse_bool, lambda v: str(v).lower(), "bool")
#: An option that is true, false or "auto"; "auto" becomes None, and the server then decides.
AUTO_BOOL: Kind[bool | None] = Kind(
    "bool",
    lambda text: None if text == _AUTO else parse_bool(text),
    lambda value: _AUTO if value is None else str(value).lower(),
    "bool",
)
INT = _integer("int", -(2**63), 2**63 - 1)
INT64 = _integer("int64", -(2**63), 2**63 - 1)
UINT = _integer("uint", 0, 2**64 - 1)
UINT32 = Kind("number", _parse_uint32, str, "uint32", 0, 2**32 - 1)
UINT64 = _integer("uint64", 0, 2**64 - 1)
#: A duration is float seconds in Python, a text such as `1h30m` as a flag, and integer nanoseconds
#: in a file.
DURATION: Kind[float] = Kind(
    "duration", _parse_flag_duration, format_duration, "time.Duration", -(2**63), 2**63 - 1
)
MILLISECONDS = _counted(durations.MILLISECOND)
SECONDS = _counted(durations.SECOND)
YEARS = _counted(durations.YEAR)
#: The type of an option that says how long data is kept. Its value stays a text, which is or begins
#: with a duration, until `validate` parses it.
RETENTION = TEXT._replace(timedelta_as_text=True)
#: The type of an option that says how long history is kept, and also accepts a bare number of hours
#: or revisions.
COUNTED_RETENTION = RETENTION._replace(int_as_text=True)
URLS: Kind[tuple[URL, ...]] = Kind("urls", parse_urls, format_urls)
#: A list that keeps its order: comma-separated as a flag, and a YAML list in a file.
LIST: Kind[tuple[str, ...]] = Kind("list", _parse_list, ",".join, "[]string")
#: A list that is sorted and freed of duplicates as a flag, and is a YAML list in a file.
LIST_SET: Kind[tuple[str, ...]] = Kind("list", _parse_set, ",".join, "[]string")
#: A sorted list without duplicates that is one comma-separated string in a file too.
TEXT_SET: Kind[tuple[str, ...]] = Kind("list", _parse_set, ",".join)
ORIGINS: Kind[tuple[str, ...]] = Kind("list", _parse_origins, ",".join)


class Option(NamedTuple):
    """One option of the server.

    flag: name on the command line, without dashes.
    default: the value if it is not set.
    help: one or two sentences, without the default.
    file: its dotted keys in a configuration file, if they differ from the flag's name; "" if it is
    not allowed there.
    was: the name before release 3.6, still understood.
    was_file: its key in a file, if that differs from `was`.
    zero_is_default: whether 0 means the default.
    """

    flag: str
    kind: Kind[Any]
    default: Any
    help: str
    file: str | None = None
    was: str = ""
    was_file: str = ""
    zero_is_default: bool = False

    @property
    def field_name(self) -> str:
        """The name of the option's attribute in `Config`."""
        return self.flag.replace("-", "_")

    @property
    def file_path(self) -> tuple[str, ...]:
        """The option's keys in a configuration file, outermost first; empty if it has none."""
        dotted = self.flag if self.file is None else self.file
        return tuple(filter(None, dotted.split(".")))


class _Arguments:
    """The signature of an `Options` class for `help` and notebooks; made when it is first read."""

    def __get__(self, _: object, owner: type[Options]) -> Signature:
        options = fields(owner) if is_dataclass(owner) else ()
        return Signature(
            [Parameter(each.name, Parameter.KEYWORD_ONLY, default=each.default) for each in options]
        )


# `Options` is frozen, but is not declared so to type checkers. Otherwise mypy would give an
# inherited field the wider type that its constructor argument accepts.
@dataclass_transform(kw_only_default=True, eq_default=False)
class Options:
    """The base of each group of options: a frozen dataclass with keyword arguments only.

    These methods work for any fields. `dataclass` would instead generate and compile code for a
    hundred fields at every start.
    """

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]
    __signature__ = _Arguments()

    def __init_subclass__(cls) -> None:
        dataclass(init=False, repr=False, eq=False)(cls)

    def __init__(self, **given: Any) -> None:
        values = vars(self)
        values["_named"] = given.pop("_named", frozenset(given))
        for each in fields(self):
            value = given.pop(each.name, each.default)
            if value is not each.default:
                kind = each.metadata[_METADATA_KEY].keywords["kind"]
                value = _checked(each.name, kind, each.default, value)
            values[each.name] = value
        if given:
            name = type(self).__name__
            raise TypeError(f"{name}() got an unexpected keyword argument {min(given)!r}")
        self.__post_init__()

    def __post_init__(self) -> None:
        """Fill in derived values; a hook for subclasses."""

    def __eq__(self, other: object) -> bool:
        return (
            self._values() == other._values()
            if isinstance(other, Options) and type(other) is type(self)
            else NotImplemented
        )

    def __hash__(self) -> int:
        return hash(self._values())

    def _values(self) -> tuple[object, ...]:
        return tuple(getattr(self, each.name) for each in fields(self))

    def __repr__(self) -> str:
        shown = ", ".join(f"{name}={_shown(name, value)}" for name, value in self._set().items())
        return f"{type(self).__name__}({shown})"

    def _set(self) -> dict[str, object]:
        """The options that differ from their defaults."""
        values = vars(self)
        return {
            each.name: values[each.name]
            for each in fields(self)
            if values[each.name] != each.default
        }

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise FrozenInstanceError(f"cannot assign to field {name!r}")

    def __delattr__(self, name: str) -> NoReturn:
        raise FrozenInstanceError(f"cannot delete field {name!r}")


def _shown(name: str, value: object) -> str:
    """A value for `repr`, without a password or the login and query of a URL."""
    if name.endswith("password"):
        return "'***'"
    if isinstance(value, tuple):
        value = tuple(map(str, value))
    return re.sub(r"(?<=://)[^/']*(?=@)|(?<=\?)[^']+", "***", repr(value))


def variable_of(flag: str) -> str:
    """The environment variable of a flag: `ETCD_DATA_DIR` for `data-dir`."""
    return "ETCD_" + flag.replace("-", "_").upper()


def option(default: object, kind: Kind[Any], text: str, **rest: Any) -> Any:
    """Declare one option as a dataclass field; its flag is the field's name with dashes.

    `rest` are further fields of `Option`.
    """
    described = partial(Option, kind=kind, default=default, help=text, **rest)
    return field(default=default, metadata={_METADATA_KEY: described})


def options_of(group: type[Any]) -> Iterator[Option]:
    """The options that a group declares itself, in order."""
    for each in fields(group):
        if each.name in group.__annotations__:
            yield each.metadata[_METADATA_KEY](flag=each.name.replace("_", "-"))


class Unset:
    """Marks an option's default, so that `pykvd.open` can tell it from an equal value that was set.

    `pykvd.open` replaces some defaults by its own, but never a value that the program asked for.
    """

    __slots__ = ()


class UnsetText(Unset, str):
    """A default text that `pykvd.open` may replace by its own."""

    __slots__ = ()


class UnsetUrls(Unset, tuple[URL, ...]):
    """Default URLs that `pykvd.open` may replace by its own."""

    __slots__ = ()


def _checked(name: str, kind: Kind[Any], default: object, given: object) -> object:
    """Check and convert the value given for the field `name` of a `Config`.

    Raises TypeError or ConfigError, whose text begins with that name.
    """
    if isinstance(default, Unset):
        if isinstance(given, Unset) and given == default:
            return default
        default = "" if isinstance(default, str) else ()
    try:
        if isinstance(given, timedelta) and kind.timedelta_as_text:
            text = format_timedelta(given)
            # A timedelta of six minutes is formatted as `6m`, which --backup-keep refuses because a
            # user may mean months by it. So pass such a value in seconds.
            if kind is RETENTION and text.removesuffix("m").isdigit():
                text = f"{given.total_seconds():.0f}s"
            return kind.parse(text)
        if type(given) is int and kind.int_as_text:
            return kind.parse(str(given))
        if isinstance(given, str) and not isinstance(default, str):
            return () if not given and kind.name == "urls" else kind.parse(given)
        return _typed(kind, default, given)
    except ValueError as error:
        raise ConfigError(with_hint(f"{name} is {given!r}: {error}")) from None
    except TypeError as error:
        # The error names only the type, because the value may be a password.
        got = type(given).__name__
        raise TypeError(f"{name} has the type {got}: expected {error}") from None


def _typed(kind: Kind[Any], default: object, given: object) -> object:
    match kind.name:
        case "bool":
            if given is None and default is None:
                return None
            if isinstance(given, int) and given in (0, 1):
                return bool(given)
            raise TypeError('a bool, or text such as "true"')
        case "number":
            number = _number(given, "an int, or its text")
            if number != int(number) or not kind.low <= number <= kind.high:
                raise ValueError(f"expected a whole number from {kind.low} to {kind.high}")
            return int(number)
        case "duration":
            seconds = given.total_seconds() if isinstance(given, timedelta) else given
            return _number(seconds, 'seconds, a timedelta, or text such as "1m30s"')
        case "urls":
            urls = _items([given] if isinstance(given, URL) else given, (URL, str), "URLs")
            return tuple(URL.parse(url) if isinstance(url, str) else url for url in urls)
        case "list":
            return _items(given, (str,), "strings")
        case "path" if given is None or isinstance(given, os.PathLike):
            return os.fsdecode(given or "")
    if not isinstance(given, type(default)):
        raise TypeError(
            type(default).__name__ + (" or a timedelta" if kind.timedelta_as_text else "")
        )
    return given


def _number(given: object, expected: str) -> float:
    if isinstance(given, bool) or not isinstance(given, int | float):
        raise TypeError(expected)
    if isinstance(given, float) and not math.isfinite(given):
        raise ValueError("expected a finite number")
    return given


def _items(given: object, types: tuple[type, ...], what: str) -> tuple[Any, ...]:
    if not isinstance(given, _COLLECTIONS) or not all(isinstance(each, types) for each in given):
        raise TypeError(f"a tuple of {what}, or text with commas")
    return tuple(given)


def named_options(options: Options) -> frozenset[str]:
    """Return the options that the constructor was given, even at their default."""
    return frozenset(vars(options)["_named"])
