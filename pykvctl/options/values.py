"""Flags, and the kinds of their values with etcdctl's texts.

Each kind converts a text to a value (ValueError has etcdctl's text), and a value to text for usage
texts (`show`) and without quotes (`text`).
"""

from collections.abc import Sequence
from typing import Any

from pykvd.common.gotext.durations import format_duration, parse_duration
from pykvd.common.gotext.numbers import parse_bool, parse_int, parse_uint
from pykvd.common.gotext.quoting import quote


class FlagType:
    """A kind of flag value; plain text by default."""

    name = "string"

    def parse(self, text: str) -> Any:
        """Convert `text`; raises ValueError if it is invalid."""
        return text

    def text(self, value: Any) -> str:
        """`value` as the environment would hold it."""
        return str(value)

    def show(self, value: Any) -> str:
        """`value` as usage texts show a default."""
        return quote(value)


class Option:
    """A flag. `names` are its spellings, and perhaps the name of its parameter without dashes."""

    def __init__(
        self,
        names: Sequence[str],
        *,
        type: FlagType,  # noqa: A002
        default: Any = None,
        help: str = "",  # noqa: A002
    ) -> None:
        self.opts = [name for name in names if name.startswith("-")]
        long = max(self.opts, key=len).lstrip("-")
        self.name = next((n for n in names if n not in self.opts), long.replace("-", "_"))
        self.type = type
        self.default = default
        self.help = help


class BoolType(FlagType):
    """`--flag` or `--flag=true|false`; never takes the next word."""

    name = "bool"

    def parse(self, text: str) -> bool:
        """One of strconv's spellings."""
        return parse_bool(text)

    def text(self, value: bool) -> str:
        """`true` or `false`."""
        return "true" if value else "false"

    show = text


class IntType(FlagType):
    """A signed 64-bit number, also hexadecimal, octal or binary by its prefix."""

    name = "int"

    def parse(self, text: str) -> int:
        """A number with strconv's base prefixes."""
        return parse_int(text, 0)

    show = FlagType.text


class UintType(FlagType):
    """An unsigned 64-bit number, also hexadecimal, octal or binary by its prefix."""

    name = "uint"

    def parse(self, text: str) -> int:
        """A number with strconv's base prefixes."""
        return parse_uint(text, 0)

    show = FlagType.text


class DurationType(FlagType):
    """A duration with units; the value is nanoseconds."""

    name = "duration"

    def parse(self, text: str) -> int:
        """Nanoseconds."""
        return parse_duration(text)

    def text(self, value: int) -> str:
        """The shortest exact form."""
        return format_duration(value)

    show = text


class ListType(FlagType):
    """Words between commas; a flag given twice appends."""

    name = "strings"

    def parse(self, text: str) -> list[str]:
        """The words, blanks kept; an empty text is an empty list."""
        return text.split(",") if text else []

    def text(self, value: list[str]) -> str:
        """`[a,b]`."""
        return f"[{','.join(value)}]"

    show = text


STRING = FlagType()
BOOL = BoolType()
INT = IntType()
UINT = UintType()
DURATION = DurationType()
LIST = ListType()
