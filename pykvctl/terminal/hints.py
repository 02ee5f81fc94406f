"""Hints on standard error; `pykvd.common.hints` has the table of hints."""

import shlex
from collections.abc import Iterable

from pykvctl.terminal.streams import Streams
from pykvd.common.gotext.quoting import visible
from pykvd.common.hints import USE_PREFIX, hint_for


def hint(streams: Streams, text: str) -> None:
    """Print a hint on a terminal."""
    if streams.stderr.isatty():
        streams.error_line(f"hint: {text}")


def hint_about(streams: Streams, messages: Iterable[str]) -> None:
    """Print the hints for these messages on a terminal, each once."""
    for text in dict.fromkeys(filter(None, map(hint_for, messages))):
        hint(streams, text)


def hint_at_prefix(streams: Streams, command: str, key: str, *, is_range: bool) -> None:
    """On a terminal, name --prefix if a key looks like a folder or a pattern."""
    if key.endswith("*") or (key.endswith("/") and not is_range):
        words = f"{command} {shlex.quote(key.rstrip('*'))}"
        hint(streams, USE_PREFIX.format(visible(words)))
