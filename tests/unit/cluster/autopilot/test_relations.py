"""Member `a` tells its own cluster from copies and strangers (ADR 9)."""

import pytest

from pykvd.cluster.autopilot import relations
from pykvd.cluster.autopilot.contacts import Contacts
from pykvd.store.membership import Member
from tests.unit.cluster.autopilot.reports import (
    FORCED,
    GROWN,
    RESTORED,
    TWIN,
    blank,
    heard,
    running,
)

OWN, ALONE = running("a"), running("a", "a", has_served=True)

#: This member, the other, and whether the other is kept apart from the members.
APART = {
    "a member": (OWN, running("b", nonce=1), False),
    "itself, at an address of --join": (OWN, OWN, False),
    "another identity": (OWN, running("b", identity="x"), True),
    "no identity there": (OWN, blank("b"), False),
    "no identity here": (blank("a"), running("b"), False),
    "restored twice, and never run": (blank("a"), blank("a")._replace(nonce=1), False),
    "a twin": (OWN, TWIN, True),
    "a twin from an old image": (OWN, running("a", "a", nonce=1), True),
    "its clone has grown": (ALONE, GROWN, True),
    "the same without identities": (
        ALONE._replace(identity=""),
        GROWN._replace(identity=""),
        False,
    ),
    "the same of an older release": (ALONE, GROWN._replace(identity=""), False),
    "it has moved itself": (ALONE._replace(has_moved=True), GROWN, False),
    "a member that lags has its old URL": (running("a", "abd", has_served=True), GROWN, False),
    "it was removed": (ALONE, running("b", "b", removed="a"), False),
}


@pytest.mark.parametrize(("own", "other", "expected"), APART.values(), ids=APART)
def test_clones_and_members_of_other_clusters_do_not_count_as_peers(own, other, expected):
    assert relations.is_apart(own, other) is expected


@pytest.mark.parametrize(
    ("listed", "cluster", "is_found"),
    [("ab", {"cluster_id": 1}, True), ("abc", {"cluster_id": 1}, False), ("ab", {}, False)],
)
def test_a_new_member_detects_another_cluster_running_at_half_of_its_configured_peer_urls(
    listed, cluster, is_found
):
    found = relations.cluster_in_place(blank("a", listed), heard(b=running("b", **cluster)))
    assert bool(found) is is_found


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (running("b", identity="x"), True),
        (running("b", identity="x", token="u"), False),
        (RESTORED._replace(identity="x", members=(*RESTORED.members, Member(9, "z", ()))), True),
        (FORCED, False),
    ],
    ids=["no token", "a stranger", "restored with the token, and grown", "a copy"],
)
def test_a_cluster_with_another_token_or_a_copy_of_the_own_cluster_is_not_joinable(other, expected):
    assert relations.is_joinable(running("a", token="t"), other) is expected


@pytest.mark.parametrize(("theirs", "ours"), [("", "etcd-cluster"), ("etcd-cluster", "")])
def test_an_empty_cluster_token_equals_the_default_token(theirs, ours):
    assert relations.has_token(RESTORED._replace(token=theirs), ours)


def test_the_list_of_foreign_clusters_omits_own_peers_and_urls_that_were_not_asked_for():
    contacts = Contacts()
    contacts.responses = {"b": running("b"), "c": FORCED, "z": FORCED}
    assert contacts.other_clusters(OWN, ["b", "c"]) == {"c": FORCED}


def test_a_moved_member_looks_for_a_duplicate_of_itself_at_its_old_url():
    moved = OWN._replace(addresses=((OWN.member_id, ("z",)),))
    assert (Contacts().twin_urls(OWN), Contacts().twin_urls(moved)) == ([], ["a"])
