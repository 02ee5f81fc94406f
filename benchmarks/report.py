"""Medians over rounds, and the tables that show them."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from statistics import median

#: The only quantity of which more is better.
RATE = "requests/s"
CPU = "CPU time of a call, µs"

#: Rows with their figures by quantity. A measurement of only one row leaves its name empty.
Readings = Iterator[tuple[str, dict[str, float]]]
#: The figures of one round, by column, row and quantity.
Round = dict[str, dict[str, dict[str, float]]]
#: By title of the table, row and column.
Tables = dict[str, dict[str, dict[str, float]]]


def medians(rounds: Sequence[Round]) -> Tables:
    """A table for each quantity, or one untitled. A figure that a round lacks is left out."""
    found: dict[tuple[str, str, str], list[float]] = {}
    for column, rows in (each for one in rounds for each in one.items()):
        for row, figures in rows.items():
            for quantity, value in figures.items():
                key = (quantity, row, column) if row else ("", quantity, column)
                found.setdefault(key, []).append(value)
    tables: Tables = {}
    for (title, row, column), values in found.items():
        if len(values) == len(rounds):
            tables.setdefault(title, {}).setdefault(row, {})[column] = median(values)
    return tables


def number(value: float) -> str:
    """Two significant digits, without an exponent."""
    return f"{Decimal(f'{value:.1e}'):,f}" if value else "0"


def behind_etcd(title: str, cells: dict[str, float]) -> list[str]:
    """The columns whose printed figure is worse than etcd's."""
    costs = {name: float(f"{-n if title == RATE else n:.1e}") for name, n in cells.items()}
    return [name for name, cost in costs.items() if cost > costs.get("etcd", cost)]


def markdown(tables: Tables, columns: Sequence[str]) -> str:
    """The tables; etcd's figure is bold where it is ahead of another."""
    lines = []
    for title, rows in tables.items():
        shown = [name for name in columns if any(name in cells for cells in rows.values())]
        lines += ["", f"| {title} | {' | '.join(shown)} |", "| --- |" + " ---: |" * len(shown)]
        for row, cells in rows.items():
            texts = {name: number(cells[name]) if name in cells else "-" for name in shown}
            if behind_etcd(title, cells):
                texts["etcd"] = f"**{texts['etcd']}**"
            lines.append(f"| {row} | {' | '.join(texts.values())} |")
    return "\n".join(lines[1:])
