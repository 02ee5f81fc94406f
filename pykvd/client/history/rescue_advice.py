"""Builds the commands that `revert` and `undo` suggest, quoted for a shell."""

from __future__ import annotations

import shlex
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.common.etcd.keyrange import ends_within_name
from pykvd.common.hints import FROM_BACKUP

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from pykvd.client.core.engine import Engine

FULL_PREFIX: Final = (
    "hint: if the quota of a prefix is full (`pykvctl quota list`), raise it, or delete keys, as "
    "`revert --prune` does first"
)
REPEAT_DISCARDS: Final = (
    "a repeat also discards what was written to existing keys meanwhile, good writes included: "
    "counters go back, and a program may then reuse its ids and overwrite newer keys"
)


def counted(number: int, noun: str = "key") -> str:
    """Return a number with its noun in the singular or plural: `1 key`, `2 keys`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def _word(key: bytes) -> str:
    """Quote a key as one shell argument, in printable characters."""
    text = key.decode(errors="surrogateescape")
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in key) + "'"


def prefix_for_command(engine: Engine, prefix: bytes, flags: Sequence[str]) -> bytes:
    """Return the key prefix to write into a `pykvctl` command that is suggested to the user.

    The client's namespace is prepended, unless the command has `flags`, such as --url: the command
    then gets the namespace from those.
    """
    return prefix if flags else prefix_of(engine) + prefix


def command_line(name: str, key: bytes, *flags: str) -> str:
    """Return a `pykvctl` command line for a key, safe even if the key looks like a flag."""
    words = [*flags, "--", _word(key)] if key.startswith(b"-") else [_word(key), *flags]
    return " ".join(["pykvctl", name, *words])


def revert_command(
    prefix: bytes, revision: int | str, *flags: str, prune: bool = False, any_prefix: bool = False
) -> str:
    """The command that takes a prefix back to a revision."""
    # Suggest a Python call for a prefix with a NUL byte: a shell would cut the argument there, and
    # so widen the prefix.
    if b"\0" in prefix:
        return f"Client.{revert_call(prefix, revision, prune=prune, any_prefix=any_prefix)}"
    options = f"--rev {revision}"
    if prune:
        options += " --prune"
    if not prefix or ((prune or any_prefix) and ends_within_name(prefix)):
        options += " --any-prefix"
    return command_line("revert", prefix, options, *flags)


def revert_call(
    prefix: bytes, revision: int | str, *, prune: bool = False, any_prefix: bool = False
) -> str:
    """Return the Python call that takes a prefix back to a revision."""
    options = ", prune=True" if prune else ""
    if any_prefix and ends_within_name(prefix):
        options += ", any_prefix=True"
    return f"revert({prefix!r}, revision={revision}{options})"


def after_compaction(oldest: int) -> str:
    """Return advice for a revert whose target is compacted; `oldest` is 0 if unknown."""
    if not oldest:
        return FROM_BACKUP
    return (
        f"the oldest available revision is {oldest}: if the damage came later, revert to that, "
        "first in a dry run; for older data, see `pykvctl backup restore --into`"
    )


def repair_of_leased(prefix: bytes, revision: int, *flags: str) -> str:
    """Return advice on how to get the values of the leased keys that a revert skips."""
    # A shell would end the argument at a NUL byte, so suggest a Python call.
    if b"\0" in prefix:
        return f"`Client.scan({prefix!r}, prefix=True, revision={revision})` has their values"
    file = f"revision-{revision}.yaml"
    export = command_line("export", prefix, f"--rev {revision} --with-leased", *flags)
    load = command_line("import", file.encode(), *flags)
    return (
        f"to repair them, run `{export} {file}`, keep only the damaged keys in the file, and run "
        f"`{load}`. That overwrites each key of the file, so try --dry-run first. Missing keys may "
        "just have expired, and come back without a TTL"
    )


@contextmanager
def keeping_history(revision: int, verb: str) -> Iterator[None]:
    """On NoSpace, add advice not to compact past `revision`, whose values are still needed."""
    try:
        yield
    except errors.NoSpace as error:
        error.add_note(FULL_PREFIX)
        error.add_note(
            "hint: if the store is full, a compaction of all history would drop the old values for "
            f"good. Go no further than `pykvctl compaction --physical {revision}`, whatever the "
            f"doctor suggests; then `pykvctl defrag --cluster`, and {verb} again"
        )
        raise
