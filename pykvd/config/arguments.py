"""Takes the keyword arguments of a `Config`: a field's type, or the text of its flag."""

from __future__ import annotations

import math
import os
from typing import TYPE_CHECKING, Any

from pykvd.config.errors import ConfigError
from pykvd.config.urls import URL

if TYPE_CHECKING:
    from pykvd.config.options import Kind

_COLLECTIONS = (tuple, list, set, frozenset)


class Unset:
    """Marks a default that `pykvd.open` replaces, unless the same value was asked for."""

    __slots__ = ()


class UnsetText(Unset, str):
    """Such a text."""

    __slots__ = ()


class UnsetUrls(Unset, tuple[URL, ...]):
    """Such URLs."""

    __slots__ = ()


def checked(name: str, kind: Kind[Any], default: object, given: object) -> object:
    """The value of the field `name`. Raises TypeError or ConfigError, which begin with the name."""
    if isinstance(default, Unset):
        if isinstance(given, Unset) and given == default:
            return default
        default = "" if isinstance(default, str) else ()
    try:
        if isinstance(given, str) and not isinstance(default, str):
            return () if not given and kind.name == "urls" else kind.parse(given)
        return _typed(kind, default, given)
    except ValueError as error:
        raise ConfigError(f"{name} is {given!r}: {error}") from None
    except TypeError as error:
        # Not the value itself, which may be a password.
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
            return _number(given, 'seconds, or text such as "1m30s"')
        case "urls":
            urls = _items([given] if isinstance(given, URL) else given, (URL, str), "URLs")
            return tuple(URL.parse(url) if isinstance(url, str) else url for url in urls)
        case "list":
            return _items(given, (str,), "strings")
        case "path" if given is None or isinstance(given, os.PathLike):
            return os.fsdecode(given or "")
    if not isinstance(given, type(default)):
        raise TypeError(type(default).__name__)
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
