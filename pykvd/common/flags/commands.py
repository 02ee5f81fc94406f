"""click's commands and groups with the rules and error texts of Go's pflag and cobra.

click cannot read a switch that stands alone or takes `=false`, nor `-x=value`. So each flag is
spelled out as name and value first; click then converts, collects and fills in defaults.
"""

from collections import deque
from collections.abc import Iterator
from importlib import import_module
from typing import Any, cast

import click

from pykvd.common.flags.values import BOOL, Option
from pykvd.common.gotext.quoting import quote

HELP = Option(["-h", "--help"], type=BOOL, default=False, help="show this text")


class FlagError(click.UsageError):
    """A malformed command line; `similar` is the name of a flag that may be meant, or ""."""

    similar = ""


class Line(click.Context):
    """A command line that was read: flags are in `params`, the other words in `args`."""

    command: "Command"
    #: How many of `args` came before `--`; None if the command line has no `--`.
    dash: int | None = None
    #: The last flag of the line if its value is missing, as happens during shell completion.
    open_flag: Option | None = None

    @property
    def options(self) -> list[Option]:
        """The command's own options, then those of the groups above it."""
        inherited = self.parent.options if isinstance(self.parent, Line) else []
        return [*cast("list[Option]", self.command.params), *inherited]

    @property
    def flags(self) -> dict[str, Option]:
        """The options by each of their spellings, such as `-w` and `--write-out`."""
        return {spelling: option for option in self.options for spelling in option.opts}

    @property
    def given(self) -> dict[str, Any]:
        """The values of the flags that were typed on the command line, without defaults."""
        typed = click.ParameterSource.COMMANDLINE
        return {k: v for k, v in self.params.items() if self.get_parameter_source(k) is typed}


class Command(click.Command):
    """A command that also takes the options of its groups.

    `--name value`, `--name=value`, `-x value`, `-xvalue` and `-x=value` are the same. A switch
    takes a value only after `=`. Flags may stand between arguments, and `--` ends them.
    """

    context_class = Line
    #: Templates of the error texts. `letters` is the unread rest of a group of short flags, such as
    #: `-abc`, and `letter` is its first.
    unknown = "unknown flag: --{name}"
    unknown_short = "unknown shorthand flag: '{letter}' in -{letters}"
    missing = "flag needs an argument: --{name}"
    missing_short = "flag needs an argument: '{letter}' in -{letters}"
    #: How close to an unknown flag a known one must be to be suggested, from 0 to 1.
    likeness = 0.6

    def read(self, words: list[str], **settings: Any) -> Line:
        """Read the words behind this command's name, and run nothing. Raises FlagError."""
        return cast("Line", self.make_context(self.name, words, **settings))

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return this command's own options and those that it inherits from its groups."""
        return [*cast("Line", ctx).options]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Rewrite each flag as a separate name and value, and let click parse the result."""
        line = cast("Line", ctx)
        rest = deque(args)
        flags: list[str] = []
        arguments: list[str] = []
        while rest and (ctx.allow_interspersed_args or not arguments):
            word = rest.popleft()
            if word == "--":
                line.dash = len(arguments)
                break
            if word == "-" or not word.startswith("-"):
                arguments.append(word)
                continue
            try:
                flags += self.spell_out(line, word, rest)
            except FlagError:
                if not ctx.resilient_parsing:
                    # Convert the earlier flags first: of two mistakes, Go reports the first.
                    self._convert(ctx, flags)
                    raise
        return self._convert(ctx, [*flags, "--", *arguments, *rest])

    def _convert(self, ctx: click.Context, words: list[str]) -> list[str]:
        try:
            return click.Command.parse_args(self, ctx, words)
        except click.BadParameter as error:
            raise FlagError(error.message, ctx) from None

    def spell_out(self, line: Line, word: str, rest: deque[str]) -> Iterator[str]:
        """Yield each flag of `word` as name and value; the last may take a value from `rest`."""
        if word.startswith("--"):
            yield from self.long_flag(line, word, word[2:], rest)
            return
        letters = word[1:]
        while letters:
            option = line.flags.get(f"-{letters[0]}")
            tail = letters[1:]
            names = {"letter": quote(letters[0])[1:-1], "letters": letters}
            if option is None:
                raise FlagError(self.unknown_short.format_map(names), line)
            if len(tail) > 1 and tail[0] == "=":
                value = tail[1:]
                letters = ""
            elif option.type.switch:
                value = "true"
                letters = tail
            else:
                missing = self.missing_short.format_map(names)
                value = tail or _next_word(line, option, rest, missing)
                letters = ""
            yield from (option.long, value)

    def long_flag(self, line: Line, word: str, body: str, rest: deque[str]) -> tuple[str, str]:
        """Return the name and value of a long flag; `body` is `word` without its dashes."""
        name, equals, value = body.partition("=")
        if not name or name.startswith("-"):
            raise FlagError(f"bad flag syntax: {word}", line)
        option = line.flags.get(f"--{name}")
        if option is None:
            # difflib is needed only to suggest a flag after a mistake.
            import difflib  # noqa: PLC0415

            error = FlagError(self.unknown.format(name=name), line)
            known = [each.long[2:] for each in line.options]
            error.similar = "".join(difflib.get_close_matches(name, known, 1, self.likeness))
            raise error
        if not equals:
            missing = self.missing.format(name=name)
            value = "true" if option.type.switch else _next_word(line, option, rest, missing)
        return option.long, value


def _next_word(line: Line, option: Option, rest: deque[str], complaint: str) -> str:
    if not rest:
        line.open_flag = option
        raise FlagError(complaint, line)
    return rest.popleft()


class Group(Command, click.Group):
    """A group whose options count for all its commands, wherever they stand in the line.

    A unique beginning of a command's name is enough. `lazy` maps names to `module:attribute`, which
    is imported when it is needed. `extra` is the same for commands that etcd does not have: they
    never change what a shortened name means. `outdated` is the same again, for commands that are
    accepted, but never suggested.
    """

    allow_interspersed_args = True

    def __init__(
        self,
        name: str,
        *,
        lazy: dict[str, str] | None = None,
        extra: dict[str, str] | None = None,
        outdated: dict[str, str] | None = None,
        **attributes: Any,
    ) -> None:
        super().__init__(name, **{"no_args_is_help": False} | attributes)
        self.lazy = lazy or {}
        self.outdated = outdated or {}
        self.extra = (extra or {}) | self.outdated

    def names(self) -> list[str]:
        """The names of all commands, in the order of their declaration."""
        return list(dict.fromkeys([*self.lazy, *self.commands, *self.extra]))

    def suggested_names(self) -> list[str]:
        """The names that a user is offered, after a typing mistake or as completions."""
        return [name for name in self.names() if name not in self.outdated]

    def load(self, name: str) -> Any:
        """The command that is called exactly `name`."""
        if name in self.commands:
            return self.commands[name]
        module, _, attribute = (self.lazy | self.extra)[name].partition(":")
        return getattr(import_module(module), attribute)

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        """Return the names of all commands of this group, for click."""
        return self.names()

    def get_command(self, ctx: click.Context | None, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        """Return the command with this name, or the only one whose name begins with it."""
        if cmd_name in self.names():
            found = [cmd_name]
        else:
            found = [name for name in self.names() if name.startswith(cmd_name)]
            found = [name for name in found if name not in self.extra] or found
        return self.load(found[0]) if len(found) == 1 else None

    def find(self, line: Line, words: list[str]) -> tuple[click.Command | None, list[str]]:
        """Return the subcommand that the first non-flag word names, and the remaining words."""
        position = 0
        while position < len(words) and (word := words[position]) != "--":
            if word and not word.startswith("-"):
                if command := self.get_command(line, word):
                    return command, words[:position] + words[position + 1 :]
                if line.resilient_parsing:
                    break
                raise self.unknown_command(line, word)
            # A flag that this group does not know may belong to the subcommand and take a value, so
            # skip the next word too.
            option = line.flags.get(word)
            is_open = "=" not in word and (word.startswith("--") or len(word) == 2)
            position += 2 if is_open and not (option and option.type.switch) else 1
        return None, words

    def similar(self, word: str) -> list[str]:
        """Suggest command names: the nearest within two edits of `word`, and its completions."""
        typed = word.lower().encode("utf-8", "surrogateescape")
        names = self.suggested_names() if word else []
        distances = {name: _distance(typed, name.encode()) for name in names}
        least = min([2, *distances.values()])
        return [
            name for name, n in distances.items() if n == least or name.startswith(word.lower())
        ]

    def unknown_command(self, line: Line, word: str) -> FlagError:
        """The error for a word that names no command, with the names that may be meant."""
        text = f"unknown command {quote(word)} for {quote(line.command_path)}"
        if similar := self.similar(word):
            text += "\n\t".join(["\n\nDid you mean this?", *similar]) + "\n"
        elif line.parent:
            text += "\n\t".join(["\n\nIts commands are:", *self.names()]) + "\n"
        return FlagError(text, line)

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Parse `args` for the subcommand that they name, or for the group if they name none."""
        line = Line(self, parent, info_name, **extra)
        command, words = self.find(line, args)
        if command is None:
            return super().make_context(info_name, args, parent, **extra)
        return command.make_context(command.name, words, line, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command that `make_context` has found, or show its help."""
        if ctx.params.pop("help", False):
            click.echo(ctx.get_help())
            return 0
        if isinstance(ctx.command, Group):
            raise click.exceptions.NoArgsIsHelpError(ctx)
        return ctx.command.invoke(ctx)


def _distance(left: bytes, right: bytes) -> int:
    """Return the Levenshtein distance in bytes; a typographic dash counts as three edits."""
    row = list(range(len(right) + 1))
    for i, a in enumerate(left, 1):
        previous, row = row, [i]
        for j, b in enumerate(right, 1):
            substitution = 0 if a == b else 1
            row.append(min(previous[j] + 1, row[j - 1] + 1, previous[j - 1] + substitution))
    return row[-1]
