"""Completes command lines: commands, flags, and values of flags with a few possible ones.

The scripts of `completion` call `pykvctl __complete WORDS...` with the words typed so far, the last
one being the one to complete (maybe empty), and get one `candidate<TAB>summary` per line. If file
names are expected the only line is FILES or DIRECTORIES, and the shell completes them. Words are
parsed as by the commands, so every candidate would be accepted.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from pykvctl.errors import FlagError
from pykvctl.options.command import HELP, Command, Group
from pykvctl.options.global_flags import GLOBAL_OPTIONS
from pykvctl.options.parser import FlagSet
from pykvctl.options.values import BoolType, Option

_LOADS = ("s", "m", "l", "xl")
_VALUES = {
    "write_out": ("fields", "json", "protobuf", "simple", "table"),
    "consistency": ("l", "s"),
    "order": ("ASCEND", "DESCEND"),
    "sort_by": ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION"),
    "load": _LOADS,
    "form": ("json", "jsonl", "yaml"),
}

FILES, DIRECTORIES = ":files", ":directories"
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
    position = _walk(root, before)
    if position.open_flag is not None:
        return _starting(last, _values(position.open_flag))
    if last.startswith("-") and not position.only_arguments:
        return _flags(position.node.flag_set(), last)
    if re.search("<memberID>|member-id>", position.node.usage) and not position.arguments:
        try:
            return _starting(last, members(position.node.read(list(before)).global_values))
        except FlagError:
            return []
    return _starting(last, _arguments(position))


def _starting(text: str, found: Iterable[Candidate]) -> list[Candidate]:
    """The candidates that begin with `text`; the shell filters file names."""
    return [each for each in found if each[0].startswith((text, ":"))]


@dataclass
class _Position:
    """The parser's position in a command line; `open_flag` is the flag whose value is to follow."""

    node: Command | Group
    arguments: int = 0
    only_arguments: bool = False
    open_flag: Option | None = None


def _walk(root: Group, words: Iterable[str]) -> _Position:
    """Return the position after `words`."""
    position = _Position(root)
    for word in words:
        if position.open_flag is not None:
            position.open_flag = None
        elif position.only_arguments:
            position.arguments += 1
        elif word == "--":
            position.only_arguments = True
        elif word.startswith("-"):
            position.open_flag = _opened(position.node.flag_set(), word)
        elif isinstance(position.node, Group) and (child := position.node.match(word)):
            # What follows `help` is what would follow the program.
            position.node = root if child.name == "help" else child
        else:
            position.arguments += 1
    return position


def _arguments(position: _Position) -> Iterable[Candidate]:
    """The candidates for an argument, from the synopsis of the command."""
    node = position.node
    if isinstance(node, Group):
        # After an unknown command there is nothing to complete.
        names = [] if position.arguments else node.names()
        return [(name, node.load(name).short_help) for name in names]
    if "[exec-command" in node.usage:
        program = position.only_arguments if "[--]" in node.usage else position.arguments
        return [(FILES, "")] if program else []
    if "[filename]" in node.usage:
        return [(FILES, "")] if position.arguments == 1 else []
    if position.arguments:
        return []
    if "<filename>" in node.usage:
        return [(FILES, "")]
    choices = _ALTERNATIVES.search(node.usage)
    return [(word, "") for word in choices[1].split("|")] if choices else []


def _opened(flags: FlagSet, word: str) -> Option | None:
    """The flag that `word` names, if its value is the next word."""
    option = flags.long.get(word[2:]) if word.startswith("--") else flags.short.get(word[1:])
    return None if option is None or isinstance(option.type, BoolType) else option


def _flags(flags: FlagSet, last: str) -> list[Candidate]:
    """Flags that begin like `last`; behind a `=`, values."""
    name, has_value, start = last[2:].partition("=")
    if has_value:
        option = flags.long.get(name)
        found = _starting(start, _values(option) if option is not None else ())
        return [(text if text[0] == ":" else f"--{name}={text}", "") for text, _ in found]
    own = {f"--{name}": option.help for name, option in flags.long.items()}
    # Those of the command first; the global ones are many.
    shared = {f"--{option.name}".replace("_", "-") for option in [*GLOBAL_OPTIONS, HELP]}
    ordered = sorted(own, key=lambda flag: (flag in shared, flag))
    return [(flag, own[flag]) for flag in ordered if flag.startswith(last)]


def _values(option: Option) -> list[Candidate]:
    name = option.name
    if name in _PATHS:
        return [(_PATHS[name], "")]
    return [(value, "") for value in _VALUES.get(name, ())]
