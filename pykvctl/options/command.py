"""What declares pykvctl's commands: click's decorators, with a synopsis and a session."""

import re
from collections.abc import Callable, Mapping
from typing import Any, cast

import click

from pykvctl.errors import BadArgumentsError
from pykvctl.options.global_flags import FORMATS, GLOBAL_OPTIONS
from pykvd.common.flags import commands
from pykvd.common.flags.commands import Line
from pykvd.common.flags.values import DURATION, Option

#: Characters that look like a dash, but are not in Unicode's category of dashes.
_LIKE_DASHES = "\xad\u02d7\u2212\u2796\u2043\u2500\u2501\u30fc\uff70"
#: Matches a value that may be attached to a short flag, as in `-wjson`: an output format or an
#: address. With any other text the argument is an ordinary word and no flag.
_ATTACHED = "|".join((*FORMATS, r"\S*[.:/]\w\S*", ""))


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
        """Parse the arguments; raises BadArgumentsError for a flag with a typographic dash."""
        arguments = super().parse_args(ctx, args)
        if not ctx.resilient_parsing:
            refuse_pasted_flags(cast("commands.Line", ctx))
        return arguments

    def invoke(self, ctx: click.Context) -> None:
        """Call the command's function with the session, the arguments and its own flags.

        The session is in `ctx.obj`, and has the global flags.
        """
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
        """The group's synopsis for the usage text."""
        return f"{self.name} <subcommand>"


def command(name: str, **attributes: Any) -> Callable[[Callable[..., Any]], Command]:
    """Decorator: a function becomes a command outside any group."""
    return click.command(name, Command, **attributes)


def flag(*names: str, **attributes: Any) -> Callable[[Any], Any]:
    """Return a decorator that adds a flag to a command, given `type`, `default` and `help`."""
    return click.option(*names, cls=Option, **attributes)


#: The flag --timeout, which is accepted and ignored: etcdutl waits this long for the lock of a
#: file, but pykvctl never waits for such a lock.
lock_timeout = flag(
    "--timeout", type=DURATION, default=0, expose_value=False, help="Ignored, for compatibility"
)


def refuse_pasted_flags(line: Line) -> None:
    """Raise BadArgumentsError if an argument before `--` is a flag behind a typographic dash.

    They would count as arguments: as the end of a range, one makes `del` delete all later keys.
    """
    # Also check for the global flags: the lines of `txn` and `watch -i` do not accept them, but
    # users may paste commands that have them.
    flags = {name: option for option in GLOBAL_OPTIONS for name in option.opts} | line.flags
    for word in line.args[: line.dash]:
        name = word.partition("=")[0].strip()
        if not name.isascii() and _is_dash(name[0]) and (meant := _meant(name, flags)):
            raise BadArgumentsError(
                f"{name} has a typographic dash: type {meant}, or put -- before it if it is no flag"
            )


def _is_dash(letter: str) -> bool:
    # Import late, because only arguments that are not ASCII need this check.
    import unicodedata  # noqa: PLC0415

    return letter in _LIKE_DASHES or unicodedata.category(letter) == "Pd"


def _meant(name: str, flags: Mapping[str, Option]) -> str:
    """Return the flag that a word spells once its typographic dashes are plain, else ""."""
    body = "".join("-" if _is_dash(letter) else letter for letter in name).lstrip("-")
    if f"--{body}" in flags:
        return f"--{body}"
    for end, letter in enumerate(body, 1):
        option = flags.get(f"-{letter}")
        if option is None:
            return ""
        if not option.type.switch:
            return f"-{body}" if re.fullmatch(_ATTACHED, body[end:]) else ""
    return body and f"-{body}"
