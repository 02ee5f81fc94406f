"""Counts requests, bytes and time by client, user or key prefix, while a sample is being taken."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from pykvd.cluster.node.observation.describe import key_text
from pykvd.store.auth.identity import SERVER

#: Most rows of a sample; further names share the row OTHERS.
MAX_ROWS: Final = 2000
OTHERS: Final = "(others)"

Grouping = Callable[[str, str, bytes], str]
"""Gives the name of a row from a request's address, user and key."""


def by_client(peer: str, _user: str, _key: bytes) -> str:
    """Group by connection."""
    return peer or SERVER


def by_user(_peer: str, user: str, _key: bytes) -> str:
    """Group by user."""
    return user or "(no user)"


def by_prefix(depth: int) -> Grouping:
    """Group by the key up to its nth slash, or its last; a slash at the start does not count."""

    def prefix(_peer: str, _user: str, key: bytes) -> str:
        end = 0
        for _ in range(depth):
            found = key.find(b"/", max(end, 1)) + 1
            if not found:
                break
            end = found
        return key_text(key[:end] or key) or "(no key)"

    return prefix


@dataclass(slots=True)
class Row:
    """The load of one group; `bytes` counts both directions."""

    requests: int = 0
    bytes: int = 0
    seconds: float = 0.0
    watches: int = 0


class Sample:
    """Rows by name."""

    def __init__(self, grouping: Grouping) -> None:
        self._grouping = grouping
        self.rows: dict[str, Row] = {}

    def row(self, peer: str, user: str, key: bytes) -> Row:
        """The row that a request counts in."""
        name = self._grouping(peer, user, key)
        if name not in self.rows and len(self.rows) >= MAX_ROWS:
            name = OTHERS
        return self.rows.get(name) or self.rows.setdefault(name, Row())


class Usage:
    """The samples in progress. Callers check `samples` first, so that no sample means no cost."""

    def __init__(self) -> None:
        self.samples: list[Sample] = []

    @contextmanager
    def sampling(self, grouping: Grouping) -> Iterator[Sample]:
        """Take a sample for the duration of the block."""
        sample = Sample(grouping)
        self.samples.append(sample)
        try:
            yield sample
        finally:
            self.samples.remove(sample)

    def add(
        self,
        peer: str,
        user: str,
        key: bytes,
        *,
        requests: int = 0,
        size: int = 0,
        seconds: float = 0.0,
    ) -> None:
        """Count load in all samples."""
        for sample in self.samples:
            row = sample.row(peer, user, key)
            row.requests += requests
            row.bytes += size
            row.seconds += seconds
