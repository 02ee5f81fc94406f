"""Prints what each revision did below a prefix."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pykvctl.output.differences import STYLES
from pykvctl.output.json import base64
from pykvctl.output.restores import restores_to_json, with_restores
from pykvctl.session import Session
from pykvctl.terminal.fancy import present
from pykvd.client.values import PrefixChange, PrefixHistory
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from rich.console import Console

_TITLES = ["REVISION", "TIME", "CREATED", "UPDATED", "DELETED", "KEYS"]


def show_prefix_history(session: Session, prefix: bytes, found: PrefixHistory) -> None:
    """Print a line for each revision that changed keys below the prefix."""
    present(
        session,
        lines=lambda: _lines(found),
        value=lambda: {
            "prefix": base64(prefix),
            "compactRevision": found.compact_revision,
            "restores": restores_to_json(found.restores),
            "changes": list(map(_value, found)),
        },
        draw=lambda console: _draw(console, found),
    )


def _compacted(found: PrefixHistory) -> str:
    return f"changes up to revision {found.compact_revision} are compacted"


def _lines(found: PrefixHistory) -> Iterator[str]:
    if found.compact_revision:
        yield f"# {_compacted(found)}"
    for row in with_restores(((each.revision, each) for each in found), found.restores):
        yield f"# {row}" if isinstance(row, str) else "\t".join(_cells(row))


def _draw(console: "Console", found: PrefixHistory) -> None:
    from rich.text import Text  # noqa: PLC0415

    if found.compact_revision:
        console.print(Text(_compacted(found), "dim"))
    rows = [_TITLES, *map(_cells, found)]
    styles = ["bold", *(STYLES["-"] if change.deleted else "" for change in found)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    title, *lines = (
        Text("  ".join(map(str.ljust, row, widths)).rstrip(), style)
        for row, style in zip(rows, styles, strict=True)
    )
    console.print(title, soft_wrap=True)
    revisions = (change.revision for change in found)
    for line in with_restores(zip(revisions, lines, strict=True), found.restores):
        console.print(Text(line, "dim") if isinstance(line, str) else line, soft_wrap=True)


def _time(change: PrefixChange) -> str | None:
    return f"{change.time:%Y-%m-%dT%H:%M:%SZ}" if change.time else None


def _cells(change: PrefixChange) -> list[str]:
    counts = change.created, change.updated, change.deleted
    keys = quote(change.common_prefix)
    if sum(counts) > 1:
        keys += "*"
    return [str(change.revision), _time(change) or "-", *map(str, counts), keys]


def _value(change: PrefixChange) -> object:
    return {
        "revision": change.revision,
        "time": _time(change),
        "created": change.created,
        "updated": change.updated,
        "deleted": change.deleted,
        "commonPrefix": base64(change.common_prefix),
    }
