"""diff: what changed between two revisions."""

import os
import shlex
import time
from contextlib import nullcontext, suppress

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.output.differences import show_differences
from pykvctl.session import Session
from pykvctl.tasks.revision_times import naming_oldest, parse_time, revision_at
from pykvctl.terminal.hints import hint_at_prefix
from pykvd.client.history.differences import differences
from pykvd.common.flags.values import BOOL
from pykvd.common.gotext.numbers import parse_int

_BY_REVISION = "name a revision"


@command(
    "diff",
    usage="diff [options] <revision> <revision> [key] [range_end]",
    short_help="Shows what changed between two revisions",
    help="One line per key: + added, - removed, ~ changed (old value, new value). Revision 0 is\n"
    "the latest. Without a key it compares all keys. A key that was rewritten with the same\n"
    "value counts as changed. Instead of a revision it accepts a time, as `get --at` does:\n"
    "10m or 2d ago, 2026-01-01T10:00.",
)
@flag("--prefix", type=BOOL, default=False, help="Compare keys with matching prefix")
@flag("--from-key", type=BOOL, default=False, help="Compare keys from the given key on")
@flag("--keys-only", type=BOOL, default=False, help="Omit the values")
@flag(
    "--decode",
    type=BOOL,
    default=False,
    help="Decode values in a pipe too, and show objects in full",
)
def diff(
    session: Session, args: list[str], prefix: bool, from_key: bool, keys_only: bool, decode: bool
) -> None:
    """Print the keys that differ between two revisions or times."""
    if not 2 <= len(args) <= 4:
        raise BadArgumentsError("diff command needs two revisions, an optional key and range_end")
    now_ns = time.time_ns()
    moments = [_moment(text, now_ns) for text in args[:2]]
    if len(args) > 3 and (prefix or from_key):
        raise BadArgumentsError("range_end cannot be given with `--prefix` or `--from-key`")
    key = os.fsencode(args[2]) if len(args) > 2 else b""
    end = os.fsencode(args[3]) if len(args) > 3 else b""
    bounds = key_range(key, end, prefix=prefix or not key, from_key=from_key)
    client = session.client
    timeout_s = session.timeout_s
    # If a revision is compacted, add a hint with the oldest available revision, but only on a
    # terminal: scripts may take the last line of standard error for the error.
    with naming_oldest(session, key) if session.streams.stderr.isatty() else nullcontext():
        first, second = (
            each
            if isinstance(each, int)
            else revision_at(session, each, now_ns, timeout_s, _BY_REVISION)
            for each in moments
        )
        old = Pages(client, bounds, timeout_s, revision=first)
        new = Pages(client, bounds, timeout_s, revision=second)
    found = differences(iter(old), iter(new), lambda pair: pair.mod_revision)
    show_differences(
        session,
        found,
        {"from": old.revision, "to": new.revision},
        keys_only=keys_only,
        decode=decode,
        buffered=True,
    )
    if key and not (old.count or new.count):
        typed = shlex.join(["diff", *args[:2]])
        hint_at_prefix(session.streams, typed, args[2], is_range=bool(bounds[1]))


def _moment(text: str, now_ns: int) -> int | str:
    """Parse an argument as a revision, or return it as text if it is a valid time.

    This rejects a bad argument before a server is asked.
    """
    try:
        return parse_int(text)
    except ValueError as error:
        with suppress(BadArgumentsError):
            parse_time(text, now_ns)
            return text
        hint = "name a revision, an age as 10m or 2d, or a time as 2026-01-01T10:00"
        raise BadArgumentsError(f"bad revision ({error})", hint) from None
