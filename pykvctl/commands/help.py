"""help: the usage text of another command."""

from pykvctl.commands import ROOT
from pykvctl.dispatch import show_usage
from pykvctl.options.command import command
from pykvctl.session import Session


@command("help", usage="help [command]", short_help="Help about any command")
def help_command(session: Session, args: list[str]) -> None:
    """Print a usage text; an unknown topic gets that of the program."""
    line = ROOT.read(args, resilient_parsing=True)
    if line.command is ROOT and any(line.args):
        topics = " ".join(f"`{word}`" for word in args)
        session.streams.error_line(f"Unknown help topic [{topics}]")
    show_usage(session.streams, session.environ, line)
