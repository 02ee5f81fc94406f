"""Changes of members beside a frozen one, where some members run an older release."""

import pytest

from tests.harness import free_port
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import UNHEALTHY, add, move_leader, put, remove


@pytest.mark.parametrize("leader", ["n1", "n2"], ids=["new leader", "old leader"])
def test_mixed_release_cluster_keeps_quorum_while_a_frozen_member_is_removed_and_replaced(
    old, leader
):
    with clustered() as cluster:
        new, older, frozen = cluster
        older.kind = old
        cluster.start()
        assert move_leader(cluster.leader(), cluster[leader].id) is None
        frozen_id = frozen.id
        frozen.pause()
        assert remove(new, older.id) == UNHEALTHY
        assert remove(new, frozen_id) is None
        added = add(new, [f"http://127.0.0.1:{free_port()}"])
        put(older, b"key", b"two of three")
        assert remove(older, added.ID) is None
        put(new, b"key", b"two of two")
