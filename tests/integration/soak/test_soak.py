"""A short slice of the soak test: objects are counted, so that little use shows much."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.harness import PYKVD, running
from tests.integration.soak.churn import PatientClient, accounts, compact, leases, locks, logins
from tests.integration.soak.observer import FLAGS, Observer

if TYPE_CHECKING:
    from collections.abc import Callable

#: Nearly every request is a commit of its own, so that none hides behind another.
COMMITS = ("--backend-batch-interval=1ms", "--snapshot-count=10")
#: Rounds of work that are measured.
COUNT = 150


@pytest.mark.in_ci("leases")
@pytest.mark.parametrize(
    ("churn", "allowed"),
    [
        (leases, 3),
        (accounts, 4),
        # Tokens live for a while.
        (logins, 12),
        # The newest records stay in memory, up to a bound.
        (locks, 18),
    ],
    ids=["leases", "accounts", "logins", "locks"],
)
def test_repeated_operations_leak_no_memory_threads_or_descriptors(
    churn: Callable[[PatientClient, int], None], allowed: int
) -> None:
    """`allowed` is how many pieces of memory may stay for each time."""
    with running(PYKVD, [*FLAGS, *COMMITS]) as server, PatientClient(server.endpoint) as client:
        observer = Observer(server)
        churn(client, COUNT // 2)
        compact(client)
        before = observer.look()
        churn(client, COUNT)
        compact(client)
        after = observer.look()
        assert after.blocks - before.blocks < allowed * COUNT
        assert after.threads <= before.threads + 1
        assert after.descriptors <= before.descriptors + 2
