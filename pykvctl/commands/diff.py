"""diff: what changed between two revisions."""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.options.values import BOOL
from pykvctl.output.json import dumps, to_json
from pykvctl.session import Session
from pykvctl.terminal.fancy import present
from pykvctl.terminal.streams import encode
from pykvd.gotext.numbers import parse_int
from pykvd.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb

if TYPE_CHECKING:
    from rich.console import Console

_STYLES = {"+": "green", "-": "red", "~": "yellow"}
_NAMES = {"+": "added", "-": "removed", "~": "changed"}


@dataclass(frozen=True)
class Difference:
    """A key that is not the same at both revisions; None where it does not exist."""

    before: kvpb.KeyValue | None
    after: kvpb.KeyValue | None

    @property
    def sign(self) -> str:
        """`+` added, `-` removed, `~` changed."""
        if self.before is None:
            return "+"
        return "-" if self.after is None else "~"

    def cells(self, *, keys_only: bool = False) -> list[str]:
        """Sign, key, and the values there are."""
        present_pairs = [pair for pair in (self.before, self.after) if pair is not None]
        values = [quote(pair.value) for pair in present_pairs if not keys_only]
        return [self.sign, quote(present_pairs[0].key), *values]


def differences(old: Iterator[kvpb.KeyValue], new: Iterator[kvpb.KeyValue]) -> Iterator[Difference]:
    """Merge two lists of pairs in key order."""
    before, after = next(old, None), next(new, None)
    while before is not None or after is not None:
        if after is None or (before is not None and before.key < after.key):
            yield Difference(before, None)
            before = next(old, None)
        elif before is None or after.key < before.key:
            yield Difference(None, after)
            after = next(new, None)
        else:
            if before.mod_revision != after.mod_revision:
                yield Difference(before, after)
            before, after = next(old, None), next(new, None)


@command(
    "diff",
    usage="diff [options] <revision> <revision> [key] [range_end]",
    short_help="Shows what changed between two revisions",
    help="One line a key: + added, - removed, ~ changed (value before, value after). Revision 0\n"
    "is the newest one. Without a key all keys are compared. A key that was written again with\n"
    "the same value counts as changed.",
)
@flag("--prefix", type=BOOL, default=False, help="Compare keys with matching prefix")
@flag("--from-key", type=BOOL, default=False, help="Compare keys from the given key on")
def diff(session: Session, args: list[str], prefix: bool, from_key: bool) -> None:
    """Compare two revisions."""
    if not 2 <= len(args) <= 4:
        raise BadArgumentsError("diff command needs two revisions, an optional key and range_end")
    try:
        first, second = parse_int(args[0]), parse_int(args[1])
    except ValueError as error:
        raise BadArgumentsError(f"bad revision ({error})") from None
    if len(args) > 3 and (prefix or from_key):
        raise BadArgumentsError("range_end cannot be given with `--prefix` or `--from-key`")
    key = os.fsencode(args[2]) if len(args) > 2 else b""
    end = os.fsencode(args[3]) if len(args) > 3 else b""
    bounds = key_range(key, end, prefix=prefix or not key, from_key=from_key)
    client, timeout_s = session.client, session.timeout_s
    old = Pages(client, bounds, timeout_s, revision=first)
    new = Pages(client, bounds, timeout_s, revision=second)
    found = differences(iter(old), iter(new))
    show_differences(session, found, {"from": old.revision, "to": new.revision})


def show_differences(
    session: Session,
    found: Iterable[Difference],
    heads: Mapping[str, object],
    *,
    keys_only: bool = False,
) -> None:
    """Print them as they come, with `heads` where the output is a value for programs."""
    rows = (each.cells(keys_only=keys_only) for each in found)
    values = (_value(each, keys_only=keys_only) for each in found)
    if session.printer.name == "json":
        session.streams.write(dumps({**heads, "changes": []}).removesuffix("]}").encode())
        for number, value in enumerate(values):
            session.streams.write(encode("," * bool(number) + dumps(value)))
        session.streams.line("]}")
        return
    present(
        session,
        lines=lambda: map("\t".join, rows),
        value=lambda: {**heads, "changes": list(values)},
        draw=lambda console: _draw(console, rows),
    )


def _value(difference: Difference, *, keys_only: bool) -> object:
    def shown(pair: kvpb.KeyValue | None) -> object:
        return to_json(kvpb.KeyValue(key=pair.key) if keys_only else pair) if pair else None

    return {
        "type": _NAMES[difference.sign],
        "before": shown(difference.before),
        "after": shown(difference.after),
    }


def _draw(console: "Console", rows: Iterable[list[str]]) -> None:
    from rich.text import Text  # noqa: PLC0415

    for sign, key, *values in rows:
        style = _STYLES[sign]
        text = Text.assemble((f"{sign} {key}", f"bold {style}"))
        if len(values) > 1:
            text = Text.assemble(text, "  ", (values[0], "red"), " -> ", (values[1], "green"))
        elif values:
            text = Text.assemble(text, "  ", (values[0], style))
        console.print(text, soft_wrap=True)
