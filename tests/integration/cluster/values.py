"""The values that the tests of corruption write."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.integration.cluster.requests import put

if TYPE_CHECKING:
    from tests.integration.cluster.cluster import Cluster


SECRET = b"the value that the disk will change"


def write(cluster: Cluster, count: int = 30) -> None:
    """Keys, one of which is the one to be changed, in every member's file."""
    for number in range(count):
        put(cluster["n1"], b"k%d" % number, b"v")
    put(cluster["n2"], b"secret", SECRET)
    cluster.wait_equal()
