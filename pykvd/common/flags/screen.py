"""Lays out a help text for a terminal: titles, two columns, and lines that wrap at words."""

import re
import shutil
import textwrap
from collections.abc import Iterable, Mapping, Sequence

from pykvd.common.flags.values import Option
from pykvd.common.terminals import BOLD, CYAN, GREEN, styled

#: The greatest width of help text: longer lines are hard to read, even on a wide terminal.
WIDTH_MAX = 100
#: If fewer columns than this are left for a table's descriptions, each goes below its name.
CELL_WIDTH_MIN = 30
_INDENT = "  "
#: Matches the parts of an example that are never broken across lines: a word or a quoted text, with
#: the flag before it.
_EXAMPLE_PART = re.compile(r"(?:--[\w-]+ (?!-))?(?:'[^']*'|\S+)")


class HelpScreen:
    """Collects the sections of a help text; `str()` joins them with empty lines."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self._environ = environ
        self._width = min(shutil.get_terminal_size().columns, WIDTH_MAX)
        self._sections: list[list[str]] = []

    def __str__(self) -> str:
        return "\n\n".join("\n".join(lines) for lines in self._sections) + "\n"

    def text(self, text: str) -> None:
        """Add paragraphs, which empty lines separate."""
        self._sections += [self._wrap(paragraph) for paragraph in text.split("\n\n")]

    def footnote(self, text: str) -> None:
        """Add a sentence to the last section, which saves the row of an empty line."""
        self._sections[-1] += self._wrap(text)

    def usage(self, synopsis: str, example: str = "") -> None:
        """Add the form of a command line, and an example of it."""
        margin = " " * len("Example: " if example else "Usage: ")
        lines = self._labelled("Usage", self._wrap(synopsis, margin))
        if example:
            lines += self._labelled("Example", self._command(example, margin))
        self._sections.append(lines)

    def _labelled(self, title: str, lines: Sequence[str]) -> list[str]:
        """Put a title into the margin of the first line."""
        return [self._title(title) + lines[0][len(f"{title}:") :], *lines[1:]]

    def table(self, title: str, rows: Iterable[tuple[str, str]]) -> None:
        """Add names and their descriptions, unless there are none."""
        rows = list(rows)
        if not rows:
            return
        column = max(len(_INDENT + name + _INDENT) for name, _ in rows)
        is_stacked = self._width - column < CELL_WIDTH_MIN
        margin = _INDENT * 3 if is_stacked else " " * column
        lines = [self._title(title)]
        for name, description in rows:
            left = _INDENT + styled(name, CYAN, self._environ)
            right = self._wrap(description, margin)
            if right and not is_stacked:
                left += right.pop(0)[len(_INDENT + name) :]
            lines += [left, *right]
        self._sections.append(lines)

    def flags(self, title: str, options: Iterable[Option]) -> None:
        """Add flags in alphabetical order, each with its kind of value and its default."""
        options = sorted(options, key=lambda option: option.long)
        no_short = "    " if any(map(_short_name, options)) else ""
        rows = []
        for option in options:
            name = (_short_name(option) or no_short) + option.long
            value = "" if option.type.switch else f" {option.type.name}"
            default = option.type.text(option.default).strip("[]") if option.default else ""
            rows.append((name + value, with_default(option.help or "", default)))
        self.table(title, rows)

    def names(self, title: str, names: Iterable[str]) -> None:
        """Add a list of names without descriptions."""
        self._sections.append([self._title(title), *self._wrap(", ".join(names), _INDENT)])

    def examples(self, *commands: str) -> None:
        """Add command lines. A long one continues behind a backslash, so that it can be pasted."""
        lines = [self._title("Examples")]
        for command in commands:
            lines += self._command(command, _INDENT)
        self._sections.append(lines)

    def _command(self, command: str, margin: str) -> list[str]:
        lines = continued(_EXAMPLE_PART.findall(command), self._width - len(margin))
        return [margin + styled(line, GREEN, self._environ) for line in lines]

    def _title(self, title: str) -> str:
        return styled(f"{title}:", BOLD, self._environ)

    def _wrap(self, text: str, margin: str = "") -> list[str]:
        return textwrap.wrap(
            text,
            self._width,
            initial_indent=margin,
            subsequent_indent=margin,
            break_long_words=False,
            break_on_hyphens=False,
        )


def with_default(description: str, default: str) -> str:
    """The description of a flag, followed by its default if there is one."""
    return f"{description} [default: {default}]" if default else description


def continued(parts: Sequence[str], width: int) -> list[str]:
    """Join the parts of a shell command to lines that fit `width`, and end in backslashes."""
    if len(whole := " ".join(parts)) <= width:
        return [whole]
    lines = [parts[0]]
    for part in parts[1:]:
        if len(f"{lines[-1]} {part} \\") > width:
            lines[-1] += " \\"
            lines.append(_INDENT + part)
        else:
            lines[-1] += f" {part}"
    return lines


def _short_name(option: Option) -> str:
    return "".join(f"{name}, " for name in option.opts if name[1] != "-" and name != option.long)
