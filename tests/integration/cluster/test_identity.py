"""Disks are lost and come back: a cluster is bootstrapped once, and takes no disk of another."""

import shutil

import pytest

from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import forming, wait_voters  # noqa: F401 - a fixture

SEEN = "has seen a cluster"


def lose(*members):
    for member in members:
        member.kill()
        member.wipe()


def test_a_rebootstrapped_cluster_with_the_same_id_refuses_a_member_with_the_old_data():
    with clustered() as cluster:
        cluster.start()
        one, two, old = cluster
        put(one, b"owner", b"old")
        # With a later term and a longer log the old disk would win an election.
        for _ in range(2):
            leader = cluster.leader()
            leader.stop()
            leader.start()
        ids = one.status().header.cluster_id, one.id
        cluster.wait_equal()
        old.kill()
        lose(one, two)
        one.spawn()
        two.start()
        one.wait_ready()
        put(two, b"owner", b"new")
        assert (one.status().header.cluster_id, one.id) == ids

        old.spawn()
        for member in cluster:
            wait_until(lambda m=member: "identity mismatch" in m.messages(), "the refusal")
        assert "move its data directory away" in old.messages()
        leader = cluster.leader([one, two])
        leader.kill()
        leader.start()
        assert [get(each, b"owner") for each in (one, two)] == [b"new", b"new"]


def test_each_cluster_bootstrapped_with_join_gets_a_new_cluster_id(forming):  # noqa: F811
    ids = set()
    for _ in range(2):
        for member in forming:
            member.expected = 3
        forming.start()
        ids |= {member.status().header.cluster_id for member in forming}
        lose(*forming)
    assert len(ids) == 2


@pytest.mark.parametrize("how", ["seen", "called"])
def test_wiped_members_with_join_wait_for_their_old_cluster_instead_of_bootstrapping(forming, how):  # noqa: F811
    survivor, *others = forming
    for member in forming:
        member.expected = 2
    forming.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    put(survivor, b"key", b"value")
    lose(*others)
    if how == "called":
        for member in others:
            member.join = ",".join(each.peer_url for each in others)
    for member in others:
        member.spawn()
        wait_until((member.data / "member" / "cluster-seen").exists, "it to learn of the survivor")
        member.kill()
    survivor.kill()
    for member in others:
        member.join = survivor.join
        member.spawn()
    for member in others:
        wait_until(lambda m=member: "2 of 2 members are here" in m.messages(), "both to meet")
        assert SEEN in member.log_text()

    survivor.flags += ("--force-new-cluster",)
    survivor.start()
    for member in others:
        member.wait_ready()
    wait_voters(forming, ["n1", "n2", "n3"])
    assert [get(each, b"key") for each in forming] == [b"value"] * 3


def test_wiped_members_bootstrap_a_new_cluster_once_their_cluster_seen_files_are_deleted(forming):  # noqa: F811
    for member in forming:
        member.expected = 2
    forming.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    survivor, *others = forming
    lose(*others)
    files = [member.data / "member" / "cluster-seen" for member in others]
    for member, file in zip(others, files, strict=True):
        member.spawn()
        wait_until(file.exists, "it to learn of the survivor")
    survivor.kill()
    for member, file in zip(others, files, strict=True):
        member.kill()
        file.unlink()
    for member in others:
        member.spawn()
    for member in others:
        member.wait_ready()


@pytest.mark.parametrize("forced", [False, True])
def test_wiped_members_that_contacted_a_survivor_refuse_to_bootstrap_even_after_it_dies(forced):
    with clustered() as cluster:
        cluster.start()
        survivor, *others = cluster
        put(survivor, b"key", b"value")
        lose(*others)
        if forced:
            survivor.kill()
            survivor.flags += ("--force-new-cluster",)
            survivor.start()
        for member in others:
            member.spawn()
            assert member.wait_exit() == 1
        survivor.kill()
        for member in others:
            member.spawn()
        for member in others:
            assert member.wait_exit() == 1
            assert SEEN in member.messages()
            shutil.rmtree(member.data)
            member.spawn()
        others[0].wait_ready()
