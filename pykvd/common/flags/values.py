"""click's options and types of values, with the rules and texts of Go's pflag.

Each type converts a text to a value (ValueError has Go's text), and a value to text for usage
texts (`show`) and without quotes (`text`).
"""

from collections.abc import Callable, Sequence
from typing import Any

import click

from pykvd.common.files.directories import data_dir_meant, path_meant
from pykvd.common.gotext.durations import SECOND, as_count, format_duration, parse_duration
from pykvd.common.gotext.numbers import parse_bool, parse_int, parse_size, parse_uint
from pykvd.common.gotext.quoting import quote


class FlagType(click.ParamType[Any]):
    """A kind of flag value; plain text by default."""

    name = "string"
    #: Whether the flag alone means `=true`, so that it never takes the next word.
    switch = False

    def parse(self, text: str) -> Any:
        """Convert `text`; raises ValueError if it is invalid."""
        return text

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parse a flag's text for click, and report an invalid value in pflag's words."""
        try:
            return self.parse(value)
        except ValueError as error:
            self.fail(self.complaint(param.opts if param else [], value, error), param, ctx)

    def complaint(self, names: list[str], text: str, error: ValueError) -> str:
        """The error text for an invalid value of the flag with these spellings."""
        flag = ", ".join(sorted(names, key=len))
        return f'invalid argument {quote(text)} for "{flag}" flag: {error}'

    def combine(self, values: Sequence[Any]) -> Any:
        """The value of a flag that was given once or more: the last one."""
        return values[-1]

    def text(self, value: Any) -> str:
        """Format a value without quotes, as an environment variable would hold it."""
        return str(value)

    def show(self, value: Any) -> str:
        """Format a value the way a usage text shows a default."""
        return quote(value or "")


class Option(click.Option):
    """A flag that may be repeated. Its default is a value, not a text."""

    name: str
    type: FlagType

    def __init__(self, names: Sequence[str], **attributes: Any) -> None:
        super().__init__(names, multiple=True, **attributes)
        #: The flag's name as help shows it: its first long name. Any further long names are older
        #: aliases.
        self.long = next((name for name in self.opts if name.startswith("--")), self.opts[0])
        if self.type.switch:
            self.metavar = ""

    def get_default(self, ctx: click.Context, call: bool = True) -> Any:  # noqa: ARG002
        """Give click no default to convert, because `process_value` fills the default in."""
        return ()

    def process_value(self, ctx: click.Context, value: Any) -> Any:
        """Convert each occurrence of the flag, and combine the values."""
        return self.type.combine(super().process_value(ctx, value)) if value else self.default

    def get_help_extra(self, ctx: click.Context) -> "click.types.OptionHelpExtra":  # noqa: ARG002
        """Return the flag's default for click's help, as it would be typed."""
        return {"default": self.type.text(self.default)} if self.default else {}


class PathType(FlagType):
    """The name of a file or directory. A shell leaves the `~` of `--flag=~/name` as it is."""

    def __init__(self, meant: Callable[[str], str]) -> None:
        self._meant = meant

    def parse(self, text: str) -> str:
        """The path with `~` expanded."""
        return self._meant(text)


class BoolType(FlagType):
    """A boolean flag, `--flag` or `--flag=true|false`; it never takes the next word."""

    name = "bool"
    switch = True

    def parse(self, text: str) -> bool:
        """Parse a boolean in one of the spellings that Go's strconv accepts."""
        return parse_bool(text)

    def text(self, value: bool) -> str:
        """Format a boolean as `true` or `false`."""
        return "true" if value else "false"

    show = text


class IntType(FlagType):
    """A signed 64-bit number, also hexadecimal, octal or binary by its prefix."""

    name = "int"

    def parse(self, text: str) -> int:
        """Parse a signed number, with the base prefixes of Go's strconv."""
        return parse_int(text, 0)

    show = FlagType.text


class UintType(FlagType):
    """An unsigned 64-bit number, also hexadecimal, octal or binary by its prefix."""

    name = "uint"

    def parse(self, text: str) -> int:
        """Parse an unsigned number, with the base prefixes of Go's strconv."""
        return parse_uint(text, 0)

    show = FlagType.text


class Sized(FlagType):
    """A number of bytes, which may have a unit."""

    def __init__(self, number: IntType | UintType) -> None:
        self._number = number
        self.name = number.name

    def parse(self, text: str) -> int:
        """Parse the size to bytes."""
        size = parse_size(text)
        return self._number.parse(text if size is None else str(size))

    show = FlagType.text


class Counted(FlagType):
    """A duration flag whose value is a count of some unit, such as seconds: `10m` or `600`.

    `unit` is given in nanoseconds. A bare number counts that unit.
    """

    name = "duration"

    def __init__(self, number: IntType | UintType, unit: int) -> None:
        self._number = number
        self._unit = unit

    def parse(self, text: str) -> int:
        """Parse a duration or a bare number to a count of this flag's unit."""
        return self._number.parse(as_count(text, self._unit))

    show = FlagType.text


class DurationType(FlagType):
    """A duration with units; the value is nanoseconds."""

    name = "duration"

    def parse(self, text: str) -> int:
        """Parse a duration such as `1m30s` to nanoseconds."""
        return parse_duration(text)

    def text(self, value: int) -> str:
        """Format nanoseconds as a Go duration, in its shortest exact form."""
        return format_duration(value)

    show = text


class ListType(FlagType):
    """A flag whose value is a comma-separated list; giving it twice appends."""

    name = "strings"

    def parse(self, text: str) -> list[str]:
        """Split a text at commas, keeping blanks; an empty text is an empty list."""
        return text.split(",") if text else []

    def combine(self, values: Sequence[Any]) -> Any:
        """Concatenate the lists of all occurrences of the flag."""
        return [word for words in values for word in words]

    def text(self, value: list[str]) -> str:
        """Format a list as Go does: `[a,b]`."""
        return f"[{','.join(value)}]"

    show = text


STRING = FlagType()
PATH = PathType(path_meant)
DATA_DIR = PathType(data_dir_meant)
BOOL = BoolType()
INT = IntType()
UINT = UintType()
DURATION = DurationType()
SECONDS = Counted(INT, SECOND)
LIST = ListType()
