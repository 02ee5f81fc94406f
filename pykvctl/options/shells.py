"""Talks to shells about completion, with the scripts and the protocol of click.

A script runs pykvctl with the variable `COMPLETION_VARIABLE`, and with the typed words in others.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

import click
from click.shell_completion import CompletionItem, ShellComplete, get_completion_class

from pykvctl.options.completing import DIRECTORIES, FILES, Candidate
from pykvctl.options.global_flags import COMPLETION_VARIABLE

_PATH_TYPES = {FILES: "file", DIRECTORIES: "dir"}
#: Bash splits the command line at each run of these characters, and makes the run a word of its
#: own. A completion replaces only the text after the last run.
_BREAK = re.compile("[=:]+")


def shell_named(name: str) -> ShellComplete | None:
    """Return click's completion for a shell; None if click does not know that shell."""
    kind = get_completion_class(name)
    return kind(click.Command("pykvctl"), {}, "pykvctl", COMPLETION_VARIABLE) if kind else None


def script_for(shell: ShellComplete) -> str:
    """Return click's script for a shell, with our corrections for zsh and fish."""
    script = shell.source()
    # Also complete the path in `--flag=path`.
    script = script.replace("_path_files", "compset -P '--*='; _path_files")
    script = script.replace("__fish_complete_path $metadata[2]", "complete -C\"'' $metadata[2]\"")
    # When zsh autoloads the script from `fpath`, click's script completes once but does not
    # register its completion function. Register it, or the second Tab would do nothing.
    loaded = "== loadautofunc ]]; then"
    return script.replace(loaded, f"{loaded} compdef {shell.func_name} pykvctl")


def answer(shell: ShellComplete, find: Callable[[Sequence[str]], list[Candidate]]) -> Iterator[str]:
    """Yield the answer to a shell's request; `find` has the candidates for the last word."""
    before, last = shell.get_completion_args()
    words = _rejoined([*before, last]) if shell.name == "bash" else [*before, last]
    for text, summary in find(words):
        if text in _PATH_TYPES:
            item = CompletionItem(last, _PATH_TYPES[text])
        else:
            replacement = _BREAK.split(text)[-1] if shell.name == "bash" else text
            item = CompletionItem(replacement, help=summary)
        yield shell.format_completion(item)


def _rejoined(pieces: list[str]) -> list[str]:
    """Undo bash's splitting of words such as `--endpoints=host:2379`."""
    words = pieces[:1]
    for before, piece in pairwise(pieces):
        if _BREAK.fullmatch(before) or _BREAK.fullmatch(piece):
            words[-1] += piece
        else:
            words.append(piece)
    return words
