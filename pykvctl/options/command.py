"""What declares pykvctl's commands: click's decorators, with a synopsis and a session."""

from collections.abc import Callable
from typing import Any, cast

import click

from pykvctl.options.pasted import refuse_pasted_flags
from pykvd.common.flags import commands
from pykvd.common.flags.values import DURATION, Option


class Command(commands.Command):
    """A runnable command; `usage` is its synopsis without the program's name.

    Its function takes the session, the arguments as `args`, and each flag by its name.
    """

    name: str
    allow_extra_args = True

    def __init__(self, name: str, *, usage: str = "", **attributes: Any) -> None:
        super().__init__(name, **attributes)
        self.usage = usage

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Also raises BadArgumentsError, for a flag behind a typographic dash."""
        arguments = super().parse_args(ctx, args)
        if not ctx.resilient_parsing:
            refuse_pasted_flags(cast("commands.Line", ctx))
        return arguments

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
