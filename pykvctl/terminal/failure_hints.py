"""Chooses the hint after a failure by the last lines of standard error."""

import re

from pykvctl.terminal.hints import hint
from pykvctl.terminal.streams import Streams
from pykvd.common.etcd.errors import Failure
from pykvd.common.hints import FROM_BACKUP, hint_for

#: Maps patterns of error texts to advice for the user. Unlike the shared `HINTS` table, this advice
#: is shown only on a terminal.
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
