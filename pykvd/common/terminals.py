"""What `pykvd` and `pykvctl` share in writing for a person: styles, and commands to type."""

import os
import re
import shlex
import sys
from collections.abc import Iterable, Mapping
from typing import IO, Any

# Parameters of the escape sequence "select graphic rendition" (ECMA-48, 8.3.117).
BOLD = "1"
DIM = "2"
RED = "31"
GREEN = "32"
YELLOW = "33"
CYAN = "36"


def is_fancy(stream: IO[Any], environ: Mapping[str, str]) -> bool:
    """Whether the stream is a terminal that understands escape sequences.

    A terminal of unknown type counts as one that does not, as for curses.
    """
    known = environ.get("TERM", "") not in {"", "dumb"}
    return known and stream.isatty()


def styled(text: str, style: str, environ: Mapping[str, str]) -> str:
    """Return the text in a style such as BOLD or RED, if the terminal and NO_COLOR allow that."""
    is_refused_colour = style not in {BOLD, DIM} and environ.get("NO_COLOR")
    if not text or is_refused_colour or environ.get("TERM", "") in {"", "dumb"}:
        return text
    return f"\x1b[{style}m{text}\x1b[0m"


def wrapped(text: str, whole: Iterable[str] = ()) -> str:
    """Wrap `text` to the width of stderr's terminal, and append the items of `whole` unbroken.

    What stands in backticks is not broken, nor is an item of `whole`, so that both can be pasted.
    """
    try:
        width = os.get_terminal_size(sys.stderr.fileno()).columns
    except (OSError, ValueError):
        width = 0
    words = [*re.findall(r"(?:`[^`]*`|\S)+", text), *whole]
    lines = words[:1]
    for word in words[1:]:
        longer = f"{lines[-1]} {word}"
        if 0 < width < len(re.sub(r"\x1b\[\d+m", "", longer)):
            lines.append(f"  {word}")
        else:
            lines[-1] = longer
    return "\n".join(lines)


def typed_name(program: str) -> str:
    """Return the command that starts `pykvd` or `pykvctl` in the user's shell.

    It also works if no virtual environment is activated.
    """
    # `shutil` is imported late to keep startup fast: few invocations need to print a command.
    import shutil  # noqa: PLC0415

    if shutil.which(program):
        return program
    path = shutil.which(program, path=os.path.dirname(sys.executable))
    if not path:
        return shlex.join([sys.executable, "-m", program])
    relative = os.path.relpath(path)
    is_below = os.sep in relative and not relative.startswith(os.pardir)
    return shlex.quote(relative if is_below else path)
