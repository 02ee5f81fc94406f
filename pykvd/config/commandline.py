"""The server's command line: a click command with the rules of Go's `flag` package.

Unlike in pflag one dash or two mean the same, there are no short names, and the first word without
a dash ends the flags.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from pykvd.common.flags.commands import Command, FlagError, Line
from pykvd.common.flags.values import FlagType, Option
from pykvd.config.catalog import FLAGS, IGNORED_FLAGS, Flag
from pykvd.config.errors import ConfigError, HelpRequested, UsageError
from pykvd.config.options import URLS
from pykvd.config.values import quote

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Iterator

    import click

_SUBCOMMANDS = frozenset({"gateway", "grpc-proxy"})


class CompleteHelpRequested(HelpRequested):
    """The command line has `--help-all`."""


class _Value(FlagType):
    """Parses the value of one of the server's flags for click, with Go's error texts."""

    def __init__(self, flag: Flag) -> None:
        self._flag = flag
        self.switch = flag.takes_no_value

    def parse(self, text: str) -> object:
        if not text and self._flag.kind is URLS and self._flag.option is not None:
            return self._flag.option.default
        return self._flag.kind.parse(text)

    def complaint(self, names: list[str], text: str, error: ValueError) -> str:
        if self.switch:
            return f"invalid boolean value {quote(text)} for {names[0][1:]}: {error}"
        return f"invalid value {quote(text)} for flag {names[0][1:]}: {error}"


#: Each flag by its parameter name in click, which must be a Python identifier.
_NAMES = {name.replace("-", "_").replace(".", "_"): name for name in FLAGS}
_OPTIONS = [Option([f"--{name}", key], type=_Value(FLAGS[name])) for key, name in _NAMES.items()]


class ServerCommand(Command):
    """A command with all flags of the server; its `params` are the `Settings` that were given.

    Reading a line raises HelpRequested, UsageError for bad flags, ConfigError for other words.
    """

    allow_extra_args = True
    allow_interspersed_args = False
    unknown = "flag provided but not defined: -{name}"
    missing = "flag needs an argument: -{name}"
    likeness = 0.75

    def __init__(self, name: str, **attributes: Any) -> None:
        super().__init__(name, **attributes | {"params": _OPTIONS})

    def spell_out(self, line: Line, word: str, rest: deque[str]) -> Iterator[str]:
        """Rewrite one word of the command line for click; one dash means the same as two."""
        body = word[1:].removeprefix("-")
        if body.partition("=")[0] in {"h", "help"}:
            raise HelpRequested
        if body == "help-all":
            raise CompleteHelpRequested
        yield from self.long_flag(line, word, body, rest)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the server's flags, and refuse any other word on the command line."""
        try:
            words = super().parse_args(ctx, args)
        except FlagError as error:
            raise UsageError(error.message, similar=error.similar) from None
        if words and words[0] in _SUBCOMMANDS:
            raise ConfigError(f"the subcommand {quote(words[0])} is not supported")
        if words:
            raise ConfigError(f"{quote(words[0])} is not a valid flag")
        given = {_NAMES[key]: value for key, value in cast("Line", ctx).given.items()}
        ctx.params = {name: value for name, value in given.items() if name not in IGNORED_FLAGS}
        return words
