"""Help on a terminal, short enough to stay on the screen. Pipes get the texts of `usage`."""

import inspect
from collections.abc import Mapping

from pykvctl.options.catalog import CATALOG, TOPICS
from pykvctl.options.command import Command, Group
from pykvctl.options.global_flags import GLOBAL_OPTIONS
from pykvctl.options.summaries import SUMMARIES
from pykvctl.options.usage import GLOBAL_FLAGS_NOTE, leaves
from pykvd.common.flags.commands import HELP, Line
from pykvd.common.flags.screen import HelpScreen

#: The commands that the short help on a terminal lists, grouped by task.
COMMON = {
    "Read and write": ("get", "put", "del", "watch", "txn", "ls", "tree"),
    "Look back, undo": ("history", "diff", "undo", "revert"),
    "Save and load": ("export", "import", "snapshot save", "snapshot restore"),
    "Coordinate": ("lock", "elect", "lease grant"),
    "Inspect a cluster": ("doctor", "top", "ui", "endpoint status", "member list"),
}
_EXAMPLES = ("pykvctl put greeting hello", "pykvctl get /app/ --prefix --endpoints 10.0.0.1:2379")
_FURTHER = (
    ("pykvctl <command> --help", "A command's flags, or a group's commands"),
    ("pykvctl options", "The global flags, such as --endpoints"),
    ("pykvctl help --all", "All commands"),
)
_TO_GLOBAL_FLAGS = "`pykvctl options` lists the global flags, such as --endpoints."


def help_screen(line: Line, environ: Mapping[str, str], *, complete: bool = False) -> str:
    """The help for the command of `line`; `complete` adds all commands and the global flags."""
    node = line.command
    assert isinstance(node, Command | Group)
    screen = HelpScreen(environ)
    screen.text(node.short_help or "")
    if line.parent:
        _describe(screen, line, node)
    else:
        screen.usage("pykvctl <command> [flags]")
        if complete:
            _list_all_commands(screen)
        else:
            _give_overview(screen)
    if complete:
        screen.flags("Global flags", GLOBAL_OPTIONS)
    elif line.parent:
        screen.footnote(_TO_GLOBAL_FLAGS)
    return str(screen)


def global_flags_screen(environ: Mapping[str, str]) -> str:
    """The output of `pykvctl options`."""
    screen = HelpScreen(environ)
    screen.flags("Global flags", GLOBAL_OPTIONS)
    screen.text(GLOBAL_FLAGS_NOTE)
    return str(screen)


def _give_overview(screen: HelpScreen) -> None:
    screen.table("Common commands", ((task, ", ".join(names)) for task, names in COMMON.items()))
    screen.names("Groups of commands", sorted({name.split()[0] for name in CATALOG if " " in name}))
    screen.examples(*_EXAMPLES)
    screen.table("Learn more", _FURTHER)


def _list_all_commands(screen: HelpScreen) -> None:
    listed = sorted(name for name, entry in CATALOG.items() if not entry.hidden)
    for topic in TOPICS:
        names = [name for name in listed if CATALOG[name].topic == topic]
        screen.table(topic, ((name, SUMMARIES[name]) for name in names))


def _describe(screen: HelpScreen, line: Line, node: Command | Group) -> None:
    """Add the usage, description and flags of one command or group to the help screen."""
    *above, _ = line.command_path.split()
    name = line.command_path.partition(" ")[2]
    # A command group has no example of its own, so show that of its first command.
    entry = next(entry for path, entry in CATALOG.items() if f"{path} ".startswith(f"{name} "))
    screen.usage(" ".join([*above, node.usage]), entry.example)
    if isinstance(node, Group):
        screen.table("Commands", sorted(leaves(node)))
    # For a command without `help=`, click takes the function's docstring as the description. Leave
    # that out, because it only repeats the summary.
    elif node.help and node.help != inspect.getdoc(node.callback):
        screen.text(node.help)
    screen.flags("Flags", (each for each in line.options if each not in {HELP, *GLOBAL_OPTIONS}))
