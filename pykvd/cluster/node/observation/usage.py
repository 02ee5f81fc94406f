"""Counts requests, bytes and time by client, user or key prefix, while a sample is being taken."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from pykvd.cluster.node.observation.describe import key_text
from pykvd.store.auth.identity import SERVER

#: The most rows in a sample of the load; further clients, users or prefixes share the row OTHERS.
MAX_ROWS: Final = 2000
OTHERS: Final = "(others)"

Grouping = Callable[[str, str, bytes], str]
"""Gives the name of a row from a request's address, user and key."""


def by_client(peer: str, _user: str, _key: bytes) -> str:
    """Return the row for a request when load is grouped by client: its connection's address."""
    return peer or SERVER


def by_user(_peer: str, user: str, _key: bytes) -> str:
    """Return the row for a request when load is grouped by user: the user's name."""
    return user or "(no user)"


def by_prefix(depth: int) -> Grouping:
    """Return a grouping of load by key prefix: up to the `depth`th slash, or the last slash.

    A slash at the start of the key does not count.
    """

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
class UsageRow:
    """The load of one client, user or key prefix; `bytes` counts requests and responses."""

    requests: int = 0
    bytes: int = 0
    seconds: float = 0.0
    watches: int = 0


class UsageSample:
    """One measurement of the load in progress, with a row for each client, user or prefix."""

    def __init__(self, grouping: Grouping) -> None:
        self._grouping = grouping
        self.rows: dict[str, UsageRow] = {}

    def row(self, peer: str, user: str, key: bytes) -> UsageRow:
        """Return the row in which a request is counted, creating the row if needed."""
        name = self._grouping(peer, user, key)
        if name not in self.rows and len(self.rows) >= MAX_ROWS:
            name = OTHERS
        return self.rows.get(name) or self.rows.setdefault(name, UsageRow())


class Usage:
    """Adds the load of each request to the samples that are being taken at present.

    Callers check `samples` first, so that counting costs nothing while no sample is taken.
    """

    def __init__(self) -> None:
        self.samples: list[UsageSample] = []

    @contextmanager
    def sampling(self, grouping: Grouping) -> Iterator[UsageSample]:
        """Count the member's load by `grouping` for the duration of the `with` block."""
        sample = UsageSample(grouping)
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
        """Add requests, bytes and seconds of one client and key to every sample in progress."""
        for sample in self.samples:
            row = sample.row(peer, user, key)
            row.requests += requests
            row.bytes += size
            row.seconds += seconds
