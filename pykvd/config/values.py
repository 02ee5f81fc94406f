"""The text forms of options' values, read and printed as Go's `flag` package does.

A value is accepted here exactly when etcd accepts it, except that durations take days and weeks.
Every parser raises ValueError whose text is the reason.
"""

from datetime import timedelta

from pykvd.common.gotext import durations, numbers
from pykvd.common.gotext.quoting import quote

__all__ = [
    "format_duration",
    "format_timedelta",
    "parse_bool",
    "parse_duration",
    "parse_integer",
    "quote",
]


def parse_bool(text: str) -> bool:
    """Parse a boolean in one of the twelve spellings of Go's `strconv.ParseBool`."""
    try:
        return numbers.parse_bool(text)
    except numbers.NumberError as error:
        raise _flag_error(error) from None


def parse_integer(text: str, low: int, high: int) -> int:
    """An integer literal of Go (`10`, `0x0a`, `0o12`, `012`, `1_000`) within [low, high].

    No sign is allowed if `low` is 0.
    """
    try:
        value = numbers.parse_int(text, 0) if low else numbers.parse_uint(text, 0)
    except numbers.NumberError as error:
        raise _flag_error(error) from None
    if not low <= value <= high:
        raise ValueError("value out of range")
    return value


def _flag_error(error: numbers.NumberError) -> ValueError:
    is_malformed = isinstance(error, numbers.NumberSyntaxError)
    return ValueError("parse error" if is_malformed else error.reason)


def parse_duration(text: str) -> float:
    """Seconds in a duration such as `300ms` or `1h30m`; a number without a unit must be 0."""
    return durations.parse_duration(text) / durations.SECOND


def format_duration(seconds: float) -> str:
    """`seconds` as Go prints a duration: `1h30m0s`, `2m0s`, `1.5s`, `300ms`, `0s`."""
    return durations.format_duration(round(seconds * durations.SECOND))


def format_timedelta(duration: timedelta) -> str:
    """Spell a duration as a user would type it: `24h`, `1h30m`."""
    return durations.format_as_typed(durations.from_timedelta(duration))
