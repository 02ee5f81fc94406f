"""help and options: the usage text of another command, and the global flags."""

from pykvctl.commands import ROOT
from pykvctl.dispatch import show_usage
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.options.screens import global_flags_screen
from pykvctl.options.usage import global_flags_text
from pykvctl.session import Session
from pykvctl.terminal.streams import encode
from pykvd.common.flags.values import BOOL
from pykvd.common.terminals import is_fancy


@command("help", usage="help [command]", short_help="Help about any command")
@flag("--all", "complete", type=BOOL, default=False, help="On a terminal, leave nothing out")
def help_command(session: Session, args: list[str], complete: bool) -> None:
    """Print a usage text; an unknown topic gets that of the program."""
    line = ROOT.read(args, resilient_parsing=True)
    if line.command is ROOT and any(line.args):
        topics = " ".join(f"`{word}`" for word in args)
        session.streams.error_line(f"Unknown help topic [{topics}]")
    show_usage(session.streams, session.environ, line, complete=complete)


@command("options", usage="options", short_help="Lists the global flags, which every command takes")
def options(session: Session, args: list[str]) -> None:
    """Print the global flags."""
    if args:
        raise BadArgumentsError("options takes no arguments")
    is_terminal = is_fancy(session.streams.stdout, session.environ)
    text = global_flags_screen(session.environ) if is_terminal else global_flags_text()
    session.streams.write(encode(text))
