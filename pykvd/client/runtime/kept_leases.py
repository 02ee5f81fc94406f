"""Lists the leases that this process's clients keep alive.

When a test moves the server's clock with `BackgroundServer.advance`, these leases must not expire.
A *keeper* is the part of a client that renews its leases.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Protocol

from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Keeping(Protocol):
    """The part of a client that renews its leases."""

    def kept(self) -> list[int]:
        """The ids of the leases that it renews."""


#: The keeper of each client, by its `id()`.
keepers: Final[WeakValues[int, Keeping]] = WeakValues()
_requests: Final[WeakValues[int, set[int]]] = WeakValues()


@contextmanager
def requesting() -> Iterator[Callable[[int], None]]:
    """Count leases as kept alive while the block requests them and hands them to a keeper.

    Yields a function that takes the id of each such lease. Otherwise `kept_leases` would miss a
    lease that the server has granted but no keeper has yet, and `advance` could let it expire.
    """
    lease_ids: set[int] = set()
    _requests[id(lease_ids)] = lease_ids
    try:
        yield lease_ids.add
    finally:
        lease_ids.clear()


def kept_leases() -> set[int]:
    """The ids of the leases that clients of this process renew, or are about to; for any thread."""
    # Read `_requests` before the keepers. A lease is added to its keeper before it leaves
    # `_requests`, so this order misses no lease that moves meanwhile.
    found = set[int]().union(*_requests.values())
    return found.union(*(keeper.kept() for keeper in keepers.values()))
