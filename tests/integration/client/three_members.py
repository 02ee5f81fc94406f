"""A cluster of three members that the tests of one file share."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.pb.rpc_pb2 import PutRequest
from tests.harness import Failure, wait_until
from tests.harness.methods import PUT
from tests.integration.cluster.cluster import Cluster, clustered

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.harness import Kind


@pytest.fixture(scope="module")
def shared(kind: Kind) -> Iterator[Cluster]:
    with clustered() as cluster:
        for member in cluster:
            member.kind = kind
            member.flags = (*kind.flags, *member.flags)
        cluster.start()
        yield cluster


@pytest.fixture
def three(shared: Cluster) -> Cluster:
    """Three members that follow one leader and take writes, each of them."""
    shared.heal()
    for member in shared:
        wait_until(
            lambda: not isinstance(member.ask(PUT, PutRequest(key=b"healed")), Failure),  # noqa: B023
            f"{member.name} to take a write",
        )
    return shared


def endpoints(cluster: Cluster) -> list[str]:
    return [member.endpoint for member in cluster]
