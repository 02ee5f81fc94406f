"""Copies of a member's directory, as processes beside their cluster."""

import json
import re
import shutil
from contextlib import contextmanager

import pytest

from tests.harness import wait_until
from tests.harness.releases import LAST, released
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import ending
from tests.integration.cluster.following_advice.site import JOIN, STATIC, Host, Site
from tests.integration.cluster.pages import page
from tests.integration.cluster.requests import get, put


@pytest.fixture
def site(request):
    with memory_directory() as home, ending(site := Site(home, getattr(request, "param", JOIN))):
        yield site


@contextmanager
def clone_of(site, original):
    """A host with its data and flags; both are stopped."""
    clone = Host("clone", site.home / "clone")
    clone.usual = original.usual
    original.stop()
    shutil.copytree(original.data, clone.data)
    try:
        yield clone
    finally:
        clone.kill()


def force(host):
    (host.data / "force-new-cluster").touch()
    host.start()


def warns_of(host, other):
    return other.peer_url in json.loads(page(host, "/health")).get("warning", "")


@pytest.mark.parametrize(
    "old", ["", *(pytest.param(each, marks=pytest.mark.long) for each in ("cluster", "clone"))]
)
def test_force_new_cluster_on_a_copied_data_directory_leaves_the_original_cluster_intact(site, old):
    release = old and released(LAST, site.home / "old")
    for host in site if old == "cluster" else ():
        host.kind = release
    for host in site if old == "clone" else ():
        host.flags += ("--hold-level",)  # or the last release could not read the copy
    site.found()
    ids = set(site.member_list(site["n1"]))
    with clone_of(site, site["n3"]) as clone:
        clone.kind = release if old == "clone" else clone.kind
        site.leader()
        force(clone)
        wait_until(lambda: warns_of(clone, site["n1"]), "the clone's warning")
        site["n1"].says(f"another cluster at {clone.peer_url}")
        assert f'cluster{{address="{clone.peer_url}"}} 1' in page(site["n1"], "/metrics")
        put(clone, b"rehearsed", b"yes")
        site["n1"].stop()
        site.run(site["n1"], site["n3"])
        site.assert_works()
        assert set(site.member_list(site["n1"])) == ids
        assert get(site["n1"], b"rehearsed") is None


@pytest.mark.long
def test_single_server_and_its_running_clone_warn_of_each_other_and_keep_separate_data(site):
    site.found(1)
    original = site["n1"]
    with clone_of(site, original) as clone:
        clone.start()
        put(clone, b"clone", b"yes")
        original.start()
        wait_until(lambda: warns_of(original, clone) and warns_of(clone, original), "warnings")
        site.assert_works()
        put(clone, b"clone", b"still")
        assert get(original, b"clone") is None
    wait_until(lambda: not warns_of(original, clone), "the warning to end", pause=0.5)


@pytest.mark.parametrize("site", [STATIC], indirect=True)
@pytest.mark.parametrize("kept", ["new", pytest.param("old", marks=pytest.mark.long)])
def test_a_member_dropped_by_force_new_cluster_exits_with_two_remedies_that_both_work(site, kept):
    site.found()
    survivor, *others = site
    for host in site:
        host.kill()
    force(survivor)
    for host in others:
        host.spawn()
        assert host.wait_exit() == 0
        said = host.says("has forced a new cluster")
        assert re.search(rf"n1 of cluster \w+ at {survivor.peer_url}", said)
        assert "to rejoin it" not in said
        if kept == "new":
            site.follow(host, said.partition("to keep this member's cluster")[0])
    if kept == "new":
        site.assert_works()
    else:
        assert "move their data directories away" in said
        survivor.stop()
        survivor.wipe()
        site.run(*others)
        survivor.spawn()
        assert survivor.wait_exit() == 1
        assert get(others[0], b"key0") == b"value"


@pytest.mark.long
def test_members_that_woke_beside_a_survivor_stay_out_and_can_go_back_to_their_data(site):
    """The steps are those of "Going back to the old members" in recovery-details.md."""
    site.found()
    survivor, waiting, joined = site
    put(waiting, b"owner", b"old")
    for host in (waiting, joined):
        host.pause()
    survivor.kill()
    force(survivor)
    put(survivor, b"owner", b"new")
    given_out = survivor.status().header.revision
    for host in (waiting, joined):
        host.resume()
    for host in (waiting, joined):
        assert host.wait_exit() == 0
        (host.data / "member/left").touch()  # missing if it had lost its leader by then
        host.spawn()
        host.says("stays out")
    (joined.data / "member/left").unlink()
    joined.wait_ready()

    for host in site:
        host.stop()
    survivor.wipe()
    shutil.rmtree(joined.data / "member")
    (joined.data / "member.set-aside-1").rename(joined.data / "member")
    site.run(waiting, joined)
    leader = site.leader([waiting, joined])
    (follower,) = {waiting, joined} - {leader}
    follower.stop()
    leader.stop()
    force(leader)
    follower.wipe()
    site.run(follower, survivor)
    site.assert_works()
    assert [get(host, b"owner") for host in site] == [b"old"] * 3
    assert leader.status().header.revision > given_out
