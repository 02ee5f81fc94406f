"""Prints how keys differ: for diff, import and the restore of keys from a backup."""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from pykvctl.output.json import dumps, encode_pair
from pykvctl.output.values import described
from pykvctl.session import Session
from pykvctl.terminal.fancy import present
from pykvd.client.history.differences import Difference
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb

if TYPE_CHECKING:
    from rich.console import Console

STYLES = {"+": "green", "-": "red", "~": "yellow"}
_NAMES = {"+": "added", "-": "removed", "~": "changed"}
INDENT = "    "


def _row(difference: Difference, *, keys_only: bool) -> str:
    """Format a difference for a pipe: its sign, its key, and old and new value."""
    before, after = difference
    row = f"{difference.sign}\t{quote(difference.key)}"
    if before and not keys_only:
        row += f"\t{quote(before.value)}"
    if after and not keys_only:
        row += f"\t{quote(after.value)}"
    return row


def _lines(difference: Difference, *, keys_only: bool, decode: bool) -> list[str]:
    """Format a difference for people: sign, key and summary, then the lines that changed."""
    head = f"{difference.sign} {quote(difference.key)}"
    if keys_only:
        return [head]
    before, after = difference
    summary, details = described(
        before.value if before else None, after.value if after else None, whole=decode
    )
    return [f"{head}  {summary}"] + [INDENT + line for line in details]


def show_differences(
    session: Session,
    found: Iterable[Difference],
    heads: Mapping[str, object],
    *,
    keys_only: bool = False,
    readable: bool = False,
    decode: bool = False,
    buffered: bool = False,
    totals: Callable[[], Mapping[str, object]] = dict,
) -> None:
    """Print differences of keys as they come; in JSON between the fields `heads` and `totals`.

    A pipe gets quoted values unless `readable` or `decode` is set; see `described` for the latter.
    See `present` for `buffered`, which does not suit a report of writes.
    """
    lines = (line for each in found for line in _lines(each, keys_only=keys_only, decode=decode))
    paragraphs = ("\n".join(_lines(each, keys_only=keys_only, decode=decode)) for each in found)
    rows = (_row(each, keys_only=keys_only) for each in found)
    if session.printer.name == "json":
        session.streams.write(dumps({**heads, "changes": []}).removesuffix("]}").encode())
        for number, each in enumerate(found):
            separator = b"," if number else b""
            session.streams.write(separator + _json(each, keys_only=keys_only))
        session.streams.line(dumps({"changes": [], **totals()}).partition("[")[2])
        return
    present(
        session,
        lines=lambda: paragraphs if readable or decode else rows,
        # Consume the differences even for an unsupported output format: etcdctl, too, does the work
        # before it refuses the format.
        value=lambda: list(found),
        draw=lambda console: draw_lines(console, lines),
        buffered=buffered,
    )


def _json(difference: Difference, *, keys_only: bool) -> bytes:
    def shown(pair: kvpb.KeyValue | None) -> bytes:
        return encode_pair(kvpb.KeyValue(key=pair.key) if keys_only else pair) if pair else b"null"

    return b'{"type":"%b","before":%b,"after":%b}' % (
        _NAMES[difference.sign].encode(),
        shown(difference.before),
        shown(difference.after),
    )


def draw_lines(console: "Console", lines: Iterable[str]) -> None:
    """Print lines in the colours of their signs."""
    from rich.segment import Segment, Segments  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    for line in lines:
        style = STYLES.get(line.removeprefix(INDENT)[:1], "")
        bold = "" if line.startswith(INDENT) else "bold "
        if line.isprintable() and not line.endswith(" "):
            # Print a line of printable characters as a raw `Segment` of the `rich` library. Its
            # `Text` class would give the same output, but is so slow that it would take most of the
            # time of a long import.
            segment = Segment(line, console.get_style(bold + style))
            console.print(Segments([segment], new_lines=True), soft_wrap=True)
        else:
            console.print(Text(line, bold + style), soft_wrap=True)
