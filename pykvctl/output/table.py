"""Table output: ASCII rules, centred upper-case headings, right-aligned cells."""

import re
from collections.abc import Sequence
from shutil import get_terminal_size
from typing import TYPE_CHECKING

from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus, Printer
from pykvctl.output.rows import (
    HASH_COLUMNS,
    HEALTH_COLUMNS,
    MEMBER_COLUMNS,
    SNAPSHOT_COLUMNS,
    SNAPSHOT_HASH_COLUMNS,
    STATUS_COLUMNS,
    Rows,
    hash_rows,
    health_rows,
    member_rows,
    snapshot_hash_rows,
    snapshot_rows,
    status_rows,
)
from pykvctl.terminal.hints import hint
from pykvd.common.gotext.quoting import visible

if TYPE_CHECKING:
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import rpc_pb2 as rpc

# A table cell that is longer than this is wrapped at blanks to this width, or to that of its
# longest word.
CELL_WIDTH_MAX = 30
#: Columns that are left out on a narrow terminal, in this order.
EXPENDABLE = (
    *("downgrade enabled", "downgrade target version", "storage version", "percentage not in use"),
    *("raft applied index", "quota", "raft term", "in use", "Status", "is learner", "version"),
    *("Peer Addrs", "raft index", "db size"),
)


def draw_table(columns: Sequence[str], rows: Rows) -> str:
    """Return an ASCII table with a final newline; control characters in cells are escaped."""
    rows = [[visible(cell) for cell in row] for row in rows]
    titles = [column.upper() for column in columns]
    cells = [[_wrap(cell) for cell in row] for row in rows]
    widths = [
        max(
            [
                len(title),
                *(_width(row[i], wrapped[i]) for row, wrapped in zip(rows, cells, strict=True)),
            ]
        )
        for i, title in enumerate(titles)
    ]
    rule = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    lines = [rule, _line([_center(t, w) for t, w in zip(titles, widths, strict=True)]), rule]
    for row in cells:
        for i in range(max(map(len, row))):
            parts = [cell[i] if i < len(cell) else "" for cell in row]
            lines.append(_line([p.rjust(w) for p, w in zip(parts, widths, strict=True)]))
    return "\n".join([*lines, rule]) + "\n"


def fitted(columns: Sequence[str], rows: Rows, width: int) -> tuple[list[str], Rows, list[str]]:
    """Shrink a table to a width; return its columns, its rows, and the columns left out.

    Empty columns go first, then `EXPENDABLE` ones; at last each cell gets a row of its own.
    """
    cells = {name: [visible(row[at]) for row in rows] for at, name in enumerate(columns)}

    def table() -> tuple[list[str], Rows]:
        return list(cells), [list(row) for row in zip(*cells.values(), strict=True)]

    def fits() -> bool:
        return draw_table(*table()).index("\n") <= width

    empty = [name for name, texts in cells.items() if rows and not any(texts)]
    for name in (*empty, *EXPENDABLE):
        if not fits():
            cells.pop(name, None)
    if not fits():
        cells = {
            name: [re.sub(",(?=\\S)", ", ", text) for text in texts]
            for name, texts in cells.items()
        }
    left_out = [name for name in columns if name not in cells and name not in empty]
    if fits():
        return *table(), left_out
    # Even the reduced table is too wide. Give each cell a row of its own, because a URL or name
    # that is broken across lines could not be copied.
    fields = [[n.upper(), t] for row in table()[1] for n, t in zip(cells, row, strict=True)]
    return ["field", "value"], fields, left_out


def _line(parts: list[str]) -> str:
    return "| " + " | ".join(parts) + " |"


def _center(text: str, width: int) -> str:
    """Centre a text within a width; an odd blank goes to the right."""
    left = (width - len(text)) // 2
    return " " * left + text + " " * (width - len(text) - left)


def _wrap(cell: str) -> list[str]:
    words = cell.split(" ")
    limit = max(CELL_WIDTH_MAX, *map(len, words))
    lines = [words[0]]
    for word in words[1:]:
        if len(lines[-1]) + 1 + len(word) <= limit:
            lines[-1] += " " + word
        else:
            lines.append(word)
    return lines


def _width(cell: str, lines: list[str]) -> int:
    return max(min(len(cell), CELL_WIDTH_MAX), *map(len, lines))


class TablePrinter(Printer):
    """Prints lists of members or endpoints, and facts about snapshots, as ASCII tables."""

    def _draw(self, columns: Sequence[str], rows: Rows) -> None:
        left_out: list[str] = []
        if self.streams.stdout.isatty():
            columns, rows, left_out = fitted(columns, rows, get_terminal_size((100, 24)).columns)
        self.streams.write(draw_table(columns, rows).encode())
        if left_out:
            hint(self.streams, f"{len(left_out)} more columns do not fit; add `| cat` to see all")

    def member_list(self, response: "rpc.MemberListResponse") -> None:
        """Print a table with one row per member."""
        self._draw(MEMBER_COLUMNS, member_rows(response))

    def endpoint_health(self, items: Sequence[EndpointHealth]) -> None:
        """Print a table with the health of each endpoint."""
        self._draw(HEALTH_COLUMNS, health_rows(items))

    def endpoint_status(self, items: Sequence[EndpointStatus]) -> None:
        """Print a table with the status of each endpoint."""
        self._draw(STATUS_COLUMNS, status_rows(items))

    def endpoint_hash(self, items: Sequence[EndpointHash]) -> None:
        """Print a table with the hash of each endpoint."""
        self._draw(HASH_COLUMNS, hash_rows(items))

    def snapshot_status(self, status: "SnapshotStatus") -> None:
        """Print a snapshot's status as a table of one row."""
        self._draw(SNAPSHOT_COLUMNS, snapshot_rows(status))

    def snapshot_hash(self, result: "SnapshotHash") -> None:
        """Print a snapshot's hash and revisions as a table of one row."""
        self._draw(SNAPSHOT_HASH_COLUMNS, snapshot_hash_rows(result))
