"""Usage texts, laid out as etcdctl's: sections, tab-indented entries, tab-aligned columns.

In addition each command has an example, and the commands are grouped by topic.
"""

from collections.abc import Iterable

from pykvctl.options.catalog import CATALOG, TOPICS
from pykvctl.options.command import Command, Group
from pykvctl.options.global_flags import GLOBAL_OPTIONS
from pykvctl.options.summaries import SUMMARIES
from pykvd.common.flags.commands import Line
from pykvd.common.flags.values import Option

TAB_WIDTH = 8
GLOBAL_FLAGS_NOTE = "Each flag has a variable: --endpoints is ETCDCTL_ENDPOINTS."


def usage_text(line: Line, api_version: str) -> str:
    """The text `--help` prints for the command of `line`."""
    node = line.command
    (program, *path) = line.command_path.split()
    assert isinstance(node, Command | Group)
    name = " ".join(path) or program
    synopsis = " ".join([program, *path[:-1], node.usage if path else "<command>"])
    sections = [
        ("NAME:", [f"\t{name} - {node.short_help or ''}"]),
        ("USAGE:", [f"\t{synopsis} [flags]"]),
    ]
    if isinstance(node, Group):
        sections.append(("API VERSION:", [f"\t{api_version}"]))
        sections += _command_sections(node, path)
    elif node.help:
        sections.append(("DESCRIPTION:", [f"\t{row}" for row in node.help.splitlines()]))
    if name in CATALOG:
        sections.append(("EXAMPLE:", [f"\t{CATALOG[name].example}"]))
    own = [option for option in line.options if not path or option not in GLOBAL_OPTIONS]
    sections.append(("OPTIONS:", _flag_rows(own)))
    if path:
        sections.append(("GLOBAL OPTIONS:", _flag_rows(GLOBAL_OPTIONS)))
    return "\n\n".join("\n".join([title, *rows]) for title, rows in sections) + "\n"


def global_flags_text() -> str:
    """The output of `pykvctl options`."""
    return "\n".join([GLOBAL_FLAGS_NOTE, "", *_flag_rows(GLOBAL_OPTIONS)]) + "\n"


def _command_sections(group: Group, path: list[str]) -> list[tuple[str, list[str]]]:
    """Return the help's lists of commands: one for a group, one per topic for pykvctl itself."""
    if path:
        return [("COMMANDS:", [f"\t{row}" for row in _columns(sorted(leaves(group)))])]
    topics: dict[str, list[tuple[str, str]]] = {topic: [] for topic in TOPICS}
    for name, entry in sorted(CATALOG.items()):
        if not entry.hidden:
            # Allow a missing summary: scripts/cli_docs.py renders this help before it has generated
            # the summary of a new command.
            topics[entry.topic].append((name, SUMMARIES.get(name, "")))
    return [
        (f"{topic.upper()}:", [f"\t{row}" for row in _columns(found)])
        for topic, found in topics.items()
        if found
    ]


def leaves(group: Group, prefix: str = "") -> Iterable[tuple[str, str]]:
    """Name and summary of each runnable command below `group`."""
    for name in group.names():
        child = group.load(name)
        if isinstance(child, Group):
            yield from leaves(child, f"{prefix}{name} ")
        else:
            yield f"{prefix}{name}", child.short_help


def _flag_rows(options: Iterable[Option]) -> list[str]:
    return _columns(
        [_flag_row(option) for option in sorted(options, key=lambda o: o.long.lstrip("-"))]
    )


def _flag_row(option: Option) -> tuple[str, str]:
    short = "".join(f"{name}, " for name in option.opts if name[1] != "-") or "    "
    default = "" if option.default is None else option.type.show(option.default)
    value = f"[={default}]" if option.type.switch else f"={default}"
    return f"  {short}{option.long}{value}", option.help or ""


def _columns(rows: list[tuple[str, str]]) -> list[str]:
    """Two columns, the second one tab-aligned behind the longest cell of the first."""
    longest = max((len(left) for left, _ in rows), default=0)
    width = (longest // TAB_WIDTH + 1) * TAB_WIDTH
    return [left + "\t" * -((len(left) - width) // TAB_WIDTH) + right for left, right in rows]
