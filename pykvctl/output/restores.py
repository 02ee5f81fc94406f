"""Shows the restores of a store within the output of `history`."""

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from typing import TypeVar

from pykvd.client.history.restores import describe_restore
from pykvd.client.values import Restore

T = TypeVar("T")


def with_restores(rows: Iterable[tuple[int, T]], restores: Sequence[Restore]) -> Iterator[T | str]:
    """Yield rows, given with their revisions, and a line of text for each restore in its place."""
    notes: list[tuple[int, T | str]] = [(e.revision, describe_restore(e)) for e in restores]
    return (each for _, each in merge(rows, notes, key=lambda row: row[0]))


def restores_to_json(restores: Sequence[Restore]) -> list[dict[str, int]]:
    """Return the value of the field `restores`."""
    return [{"backupRevision": e.backup_revision, "revision": e.revision} for e in restores]
