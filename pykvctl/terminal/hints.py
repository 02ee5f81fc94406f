"""Hints on standard error; `pykvd.common.hints` has the table of hints."""

import re
import shlex
from collections.abc import Iterable

from pykvctl.terminal.streams import Streams
from pykvd.common.etcd.errors import Failure
from pykvd.common.gotext.quoting import visible
from pykvd.common.hints import FROM_BACKUP, USE_PREFIX, hint_for

#: As `HINTS`, for errors that scripts get without a hint.
_TERMINAL_HINTS = {
    Failure.BAD_TRANSFEREE.text: "name a voting member; `pykvctl member list` has the IDs",
    Failure.USER_EMPTY.text: "auth is on: log in with --user NAME, or set ETCDCTL_USER",
    "^Error: .*required revision has been compacted$": FROM_BACKUP,
    "is not a data directory of etcd": (
        "if it is an archive of --backup-to, type `pykvctl backup restore DIR --latest`"
    ),
    "^Error: list .*: not a directory$": (
        "an archive is a directory; for a snapshot file, type `pykvctl snapshot restore FILE`"
    ),
}


def hint_after_failure(streams: Streams) -> None:
    """Print the hint for the last errors, unless it was just printed."""
    said = list(streams.last_errors)
    text = hint_for("\n".join(said))
    if text and (line := f"hint: {text}") not in said:
        streams.error_line(line)
    for pattern, advice in _TERMINAL_HINTS.items():
        if any(re.search(pattern, each) for each in said) and not said[-1].startswith("hint: "):
            hint(streams, advice)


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
