"""completion: shell scripts that complete pykvctl's commands and flags."""

from pykvctl.errors import CommandError
from pykvctl.options.command import command
from pykvctl.options.shells import script_for, shell_named
from pykvctl.session import Session
from pykvd.common.gotext.quoting import quote


@command(
    "completion",
    usage="completion [bash|zsh|fish|powershell]",
    short_help="Generate completion script",
    help="Example: source <(pykvctl completion bash)",
)
def completion(session: Session, args: list[str]) -> None:
    """Print the script for a shell."""
    if len(args) != 1:
        raise CommandError(f"accepts 1 arg(s), received {len(args)}")
    shell = shell_named(args[0])
    if shell is None:
        raise CommandError(f'invalid argument {quote(args[0])} for "pykvctl completion"')
    session.streams.line(script_for(shell))
