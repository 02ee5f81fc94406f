"""A --force-new-cluster that the last start had too acts only if the other members are gone."""

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import wait_until
from tests.harness.methods import MEMBER_ADD
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import get, put

FORCE = "--force-new-cluster"
#: So that after a crash only the log has the new member.
LATE_COMMITS = "--backend-batch-interval=1h"


def test_leftover_force_new_cluster_flag_is_ignored_if_a_peer_responds_and_applied_if_not():
    with clustered(["n1"], (*QUICK, FORCE, LATE_COMMITS)) as cluster:
        cluster.start()
        one, two = cluster["n1"], cluster.newcomer("n2")
        one.call(MEMBER_ADD, rpc.MemberAddRequest(peerURLs=[two.peer_url]))
        two.start()
        put(one, b"key", b"value")

        # Both have the flag, and the second comes only when the first is asking.
        for member in cluster:
            member.kill()
        one.spawn()
        wait_until(lambda: "unless another member answers" in one.messages(), "its question", 20)
        two.start()
        one.wait_ready()
        for member in cluster:
            assert len(cluster.member_list(member)) == 2
            assert f"ignoring {FORCE}" in member.messages()

        # Another cluster at the address of the lost member is no reason to hold back.
        for member in cluster:
            member.kill()
        two.wipe()
        two.initial_cluster, two.state = f"n2={two.peer_url}", "new"
        cluster.start()
        assert len(cluster.member_list(one)) == 1
        assert get(one, b"key") == b"value"


def test_leftover_force_new_cluster_flag_drops_an_absent_peer_added_just_before_a_crash():
    with clustered(["n1"], (*QUICK, FORCE, LATE_COMMITS)) as cluster:
        cluster.start()
        one = cluster["n1"]
        one.call(MEMBER_ADD, rpc.MemberAddRequest(peerURLs=[cluster.newcomer("n2").peer_url]))
        one.kill()
        one.start()
        assert len(cluster.member_list(one)) == 1
