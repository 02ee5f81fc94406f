"""Cut networks: members that cannot hear each other, but can be asked. Long, and for root."""

from __future__ import annotations

import os
import random
import re
from typing import TYPE_CHECKING

import pytest

from pykvd.pb.rpc_pb2 import PutRequest
from tests.harness import wait_until
from tests.harness.methods import PUT, STATUS
from tests.harness.models import new_seed
from tests.integration.cluster.load import Load
from tests.integration.cluster.namespaces import available, namespaced
from tests.integration.cluster.pages import page
from tests.integration.cluster.requests import get, put

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.integration.cluster.namespaces import NamespacedCluster, NamespacedMember

#: Some 6 s each.
ROUNDS = int(os.environ.get("PYKVD_TEST_ROUNDS", "30"))

pytestmark = [pytest.mark.long, pytest.mark.timeout(0)]


@pytest.fixture
def cluster() -> Iterator[NamespacedCluster]:
    """Three members in namespaces, running."""
    if not available():
        pytest.skip("network namespaces need root and iproute2")
    with namespaced() as cluster:
        cluster.start()
        yield cluster


def members(cluster: NamespacedCluster) -> list[NamespacedMember]:
    """All members."""
    return [cluster.namespaced(member) for member in cluster]


def test_a_leader_without_peers_steps_down_and_serves_no_stale_read(
    cluster: NamespacedCluster,
) -> None:
    with Load(cluster, readers=2) as load:
        load.wait_progress(100)
        old = cluster.namespaced(cluster.leader())
        term = old.call(STATUS).raftTerm
        old.isolate()
        others = [member for member in cluster if member is not old]
        assert cluster.leader(others) is not old
        wait_until(lambda: old.call(STATUS).leader == 0, "the old leader to step down")
        # Pre-vote: it asks in vain, and does not raise its term while it is alone.
        assert old.call(STATUS).raftTerm == term
        load.wait_progress(100)
        new = cluster.leader(others)
        old.rejoin()
        assert cluster.leader() is new
        load.wait_progress(100)
    load.check()


def test_random_network_partitions_under_load_lose_no_acknowledged_write(
    cluster: NamespacedCluster,
) -> None:
    seed = new_seed()
    print(f"seed {seed}")
    rng = random.Random(seed)
    for _ in range(ROUNDS):
        with Load(cluster) as load:
            load.wait_progress(50)
            one, other, _ = rng.sample(members(cluster), 3)
            one_way = rng.random() < 0.5
            one.mute_towards(other) if one_way else one.isolate()
            load.stopped.wait(rng.uniform(0.2, 3.0))
            one.unmute_towards(other) if one_way else one.rejoin()
            cluster.leader()
            load.wait_progress(50)
        load.check()


def force_behind_cut_link(member: NamespacedMember) -> None:
    member.isolate()
    member.kill()
    (member.data / "force-new-cluster").touch()
    member.start()


def test_a_majority_that_kept_acknowledging_writes_stops_beside_a_forced_member(cluster) -> None:
    forced, *majority = members(cluster)
    force_behind_cut_link(forced)
    cluster.leader(majority)

    def has_long_served_without_it() -> bool:
        put(majority[0], b"key", b"majority")
        found = re.findall(r"unreachable_seconds{.*} (.+)", page(majority[0], "/metrics"))
        return max(map(float, found), default=0.0) > 16

    wait_until(has_long_served_without_it, "a long absence", 60, 0.5)
    forced.rejoin()
    assert [member.wait_exit() for member in majority] == [0, 0]
    assert "to keep this member's cluster instead" in majority[0].messages()
    assert get(forced, b"key") is None


def test_all_members_accept_writes_after_the_link_from_leader_to_one_follower_is_cut(
    cluster,
) -> None:
    leader, (middle, far) = cluster.leader(), cluster.followers()
    leader.mute_towards(far)
    wait_until(lambda: cluster.find_leader() is middle, "the third member to lead")
    for member in cluster:
        member.call(PUT, PutRequest(key=b"key"))
