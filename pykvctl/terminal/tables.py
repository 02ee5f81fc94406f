"""Tables for a terminal in which no cell is cut or broken, so that each can be copied."""

from collections.abc import Container, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.text import Text

_GAP = "  "


def whole_table(
    titles: Sequence[str],
    rows: Sequence[tuple[Sequence[str], str]],
    width: int,
    right: Container[str] = (),
) -> "Text":
    """Lay out rows of cells, each with a style. Columns that do not fit go to a further line.

    The columns with the titles in `right` are aligned to the right.
    """
    from rich.text import Text  # noqa: PLC0415 - slow to import

    rows = [([each.upper() for each in titles], "bold"), *rows]
    widths = [max(len(cells[at]) for cells, _ in rows) for at in range(len(titles))]
    table = []
    for cells, style in rows:
        lines = [""]
        for title, cell, size in zip(titles, cells, widths, strict=True):
            if lines[-1] and len(lines[-1]) + size > width:
                lines.append(_GAP)
            lines[-1] += (cell.rjust(size) if title in right else cell.ljust(size)) + _GAP
        table += [Text(each.rstrip(), style) for each in lines]
    return Text("\n").join(table)
