"""What declares pykvctl's commands: click's decorators, with a synopsis and a session."""

from collections.abc import Callable
from typing import Any

import click

from pykvd.common.flags import commands
from pykvd.common.flags.values import DURATION, Option
from pykvd.common.gotext.quoting import quote


class Command(commands.Command):
    """A runnable command; `usage` is its synopsis without the program's name.

    Its function takes the session, the arguments as `args`, and each flag by its name.
    """

    name: str
    allow_extra_args = True

    def __init__(self, name: str, *, usage: str = "", **attributes: Any) -> None:
        super().__init__(name, **attributes)
        self.usage = usage

    def invoke(self, ctx: click.Context) -> None:
        """Call the function with the session in `ctx.obj`; the global flags are in that."""
        assert self.callback
        everywhere = {option.name for option in ctx.find_root().command.params}
        own = {name: value for name, value in ctx.params.items() if name not in everywhere}
        ctx.invoke(self.callback, ctx.obj, **own, args=ctx.args)


class Group(commands.Group):
    """A group of commands; without one of them it shows its usage, as in etcdctl."""

    name: str
    command_class = Command

    @property
    def usage(self) -> str:
        """The synopsis."""
        return f"{self.name} <subcommand>"

    def no_such_command(self, line: commands.Line, word: str) -> None:
        """Refuse the first word of a command line, with the names that are like it."""
        if line.parent or line.resilient_parsing:
            return
        text = f'unknown command {quote(word)} for "{self.name}"'
        typed = word.lower().encode("utf-8", "surrogateescape")
        similar = [
            name
            for name in self.lazy
            if _distance(typed, name.encode()) <= 2 or name.encode().startswith(typed)
        ]
        if similar:
            text += "\n\nDid you mean this?\n" + "".join(f"\t{name}\n" for name in similar)
        raise commands.FlagError(text, line)


def command(name: str, **attributes: Any) -> Callable[[Callable[..., Any]], Command]:
    """Decorator: a function becomes a command outside any group."""
    return click.command(name, Command, **attributes)


def flag(*names: str, **attributes: Any) -> Callable[[Any], Any]:
    """Decorator: a flag of a command, with `type`, `default` and `help`."""
    return click.option(*names, cls=Option, **attributes)


#: etcdutl waits this long for the lock of a file; our commands never wait for one.
lock_timeout = flag(
    "--timeout", type=DURATION, default=0, expose_value=False, help="Accepted, without effect"
)


def _distance(left: bytes, right: bytes) -> int:
    """Levenshtein distance in bytes, so that a typographic dash counts thrice."""
    row = list(range(len(right) + 1))
    for i, a in enumerate(left, 1):
        previous, row = row, [i]
        for j, b in enumerate(right, 1):
            row.append(min(previous[j] + 1, row[j - 1] + 1, previous[j - 1] + (a != b)))
    return row[-1]
