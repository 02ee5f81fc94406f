"""Prints how keys differ: for diff, import and the restore of keys from a backup."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from pykvctl.output.json import dumps, encode_pair
from pykvctl.output.values import described
from pykvctl.session import Session
from pykvctl.terminal.fancy import present
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb

if TYPE_CHECKING:
    from rich.console import Console

STYLES = {"+": "green", "-": "red", "~": "yellow"}
_NAMES = {"+": "added", "-": "removed", "~": "changed"}
INDENT = "    "


class Difference(NamedTuple):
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
        """Sign, key, and the values that exist."""
        present_pairs = [pair for pair in (self.before, self.after) if pair is not None]
        values = [quote(pair.value) for pair in present_pairs if not keys_only]
        return [self.sign, quote(present_pairs[0].key), *values]

    @property
    def key(self) -> bytes:
        """The key."""
        pair = self.before or self.after
        assert pair is not None
        return pair.key

    def lines(self, *, keys_only: bool, decode: bool) -> Iterator[str]:
        """For people: sign, key and a summary, and below it the lines that changed."""
        if keys_only:
            yield f"{self.sign} {quote(self.key)}"
            return
        before = self.before.value if self.before else None
        after = self.after.value if self.after else None
        summary, details = described(before, after, whole=decode)
        yield f"{self.sign} {quote(self.key)}  {summary}"
        for line in details:
            yield INDENT + line


def differences(
    old: Iterator[kvpb.KeyValue],
    new: Iterator[kvpb.KeyValue],
    by: Callable[[kvpb.KeyValue], object],
) -> Iterator[Difference]:
    """Merge two lists of pairs in key order; `by` gives what to compare of a key in both."""
    before, after = next(old, None), next(new, None)
    while before is not None or after is not None:
        if after is None or (before is not None and before.key < after.key):
            yield Difference(before, None)
            before = next(old, None)
        elif before is None or after.key < before.key:
            yield Difference(None, after)
            after = next(new, None)
        else:
            if by(before) != by(after):
                yield Difference(before, after)
            before, after = next(old, None), next(new, None)


def show_differences(
    session: Session,
    found: Iterable[Difference],
    heads: Mapping[str, object],
    *,
    keys_only: bool = False,
    readable: bool = False,
    decode: bool = False,
) -> None:
    """Print them as they come, with `heads` where the output is a value for programs.

    A pipe gets quoted values unless `readable` or `decode` is set; see `described` for the latter.
    """
    lines = (line for each in found for line in each.lines(keys_only=keys_only, decode=decode))
    paragraphs = ("\n".join(each.lines(keys_only=keys_only, decode=decode)) for each in found)
    rows = (each.cells(keys_only=keys_only) for each in found)
    if session.printer.name == "json":
        session.streams.write(dumps({**heads, "changes": []}).removesuffix("]}").encode())
        for number, each in enumerate(found):
            session.streams.write(b"," * bool(number) + _json(each, keys_only=keys_only))
        session.streams.line("]}")
        return
    present(
        session,
        lines=lambda: paragraphs if readable or decode else map("\t".join, rows),
        value=lambda: list(found),  # other formats refuse it, after the work like etcdctl
        draw=lambda console: draw_lines(console, lines),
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
            # Laying it out as a `Text` would change nothing, and takes most of a long import.
            segment = Segment(line, console.get_style(bold + style))
            console.print(Segments([segment], new_lines=True), soft_wrap=True)
        else:
            console.print(Text(line, bold + style), soft_wrap=True)
