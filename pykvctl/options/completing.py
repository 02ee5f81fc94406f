"""Completes command lines: commands, flags, and values of flags with a few possible ones.

If file names are expected, the only candidate is FILES or DIRECTORIES, and the shell completes
them. Words are parsed as by the commands, so every candidate would be accepted.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from pykvctl.options.command import Command, Group
from pykvctl.options.global_flags import FORMATS, given_globally
from pykvd.common.flags.commands import FlagError, Line
from pykvd.common.flags.values import Option

_LOADS = ("s", "m", "l", "xl")
_VALUES = {
    "write_out": FORMATS,
    "consistency": ("l", "s"),
    "order": ("ASCEND", "DESCEND"),
    "sort_by": ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"),
    "load": _LOADS,
    "form": ("json", "jsonl", "yaml"),
}

FILES = ":files"
DIRECTORIES = ":directories"
_PATHS = {
    **dict.fromkeys(("cacert", "cert", "key", "dest_cacert", "dest_cert", "dest_key"), FILES),
    **dict.fromkeys(("data_dir", "wal_dir"), DIRECTORIES),
}
_ALTERNATIVES = re.compile(r"\[(\w+(?:\|\w+)+)\]")

Candidate = tuple[str, str]


def candidates(
    root: Group,
    words: Sequence[str],
    members: Callable[[Mapping[str, Any]], list[Candidate]] = lambda _: [],
) -> list[Candidate]:
    """Candidates for the last of `words`, with their summaries.

    `members` lists the members of the cluster that the global flags lead to.
    """
    *before, last = words or [""]
    line = root.read(before, resilient_parsing=True)
    if line.open_flag is not None:
        return _starting(last, _values(line.open_flag))
    # The arguments of `help` are completed like those of pykvctl itself, except for help's own
    # flags.
    while line.command.name == "help" and (line.args or not last.startswith("-")):
        line = root.read(line.args, resilient_parsing=True)
    node = line.command
    assert isinstance(node, Command | Group)
    if last.startswith("-") and line.dash is None:
        return _flags(line, last)
    if re.search("<memberID>|member-id>", node.usage) and not line.args:
        try:
            return _starting(last, members(given_globally(root.read(before))))
        except FlagError:
            return []
    return _starting(last, _arguments(node, line))


def _starting(text: str, found: Iterable[Candidate]) -> list[Candidate]:
    """The candidates that begin with `text`; the shell filters file names."""
    return [each for each in found if each[0].startswith((text, ":"))]


def _arguments(node: Command | Group, line: Line) -> Iterable[Candidate]:
    """The candidates for an argument, from the synopsis of the command."""
    if isinstance(node, Group):
        # After an unknown command there is nothing to complete.
        names = [] if line.args else node.suggested_names()
        return [(name, node.load(name).short_help) for name in names]
    if "[exec-command" in node.usage:
        program = line.dash is not None if "[--]" in node.usage else line.args
        return [(FILES, "")] if program else []
    if "[filename]" in node.usage:
        return [(FILES, "")] if len(line.args) == 1 else []
    if line.args:
        return []
    if "<filename>" in node.usage:
        return [(FILES, "")]
    choices = _ALTERNATIVES.search(node.usage)
    return [(word, "") for word in choices[1].split("|")] if choices else []


def _flags(line: Line, last: str) -> list[Candidate]:
    """Return the flags that complete the word `last`, or after `--flag=` the flag's values."""
    name, has_value, start = last[2:].partition("=")
    if has_value:
        option = line.flags.get(f"--{name}")
        found = _starting(start, _values(option) if option is not None else ())
        return [(text if text[0] == ":" else f"--{name}={text}", "") for text, _ in found]
    # List the command's own flags before the global flags, of which there are many.
    shared = line.find_root().command.params
    ordered = sorted(line.options, key=lambda option: (option in shared, option.long))
    return [(each.long, each.help or "") for each in ordered if each.long.startswith(last)]


def _values(option: Option) -> list[Candidate]:
    name = option.name
    if name in _PATHS:
        return [(_PATHS[name], "")]
    return [(value, "") for value in _VALUES.get(name, ())]
