"""A cluster beside copies and strangers, and old members beside a real recovery (ADR 9)."""

from collections import Counter
from contextlib import contextmanager

import pytest

from pykvd.config.urls import URL
from pykvd.store.membership import Action
from tests.harness.models import new_seed
from tests.simulation.simulator.second_cluster import (
    SERVED_SECONDS,
    STOPPING_SECONDS,
    UNREACHABLE_SECONDS,
    VISITS,
    Production,
    run_second_cluster,
)
from tests.simulation.simulator.site import Layout, site_of
from tests.simulation.site_steps import lose, serve

TOKENS = ("etcd-cluster", "production")


@contextmanager
def production(size=3, listed=3, token=TOKENS[0], *, joins=True):
    layout = Layout(max(size, listed), joins, listed, by_name=not joins, grows=size == 1)
    with site_of(layout=layout) as site:
        yield Production(site, size, token)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_a_cluster_stays_intact_beside_cloned_members_and_foreign_clusters_for_fresh_seeds():
    first = new_seed()
    counts = sum(map(run_second_cluster, range(first, first + 60)), Counter())
    assert all(
        counts[each] for each in (*VISITS, "freeze", "force_minority", "force_beside_frozen")
    )


@pytest.mark.parametrize("visit", VISITS)
@pytest.mark.parametrize(
    ("size", "listed"), [(1, 2), (3, 4), pytest.param(3, 3, marks=pytest.mark.long)]
)
def test_a_cluster_keeps_serving_beside_two_foreign_servers_and_through_restarts(
    size, listed, visit
):
    with production(size, listed) as first:
        for event in (visit, visit, "restart", "restart_all"):
            getattr(first, event)(first.members[-1])
            first.check()


def test_restarted_members_still_reject_a_force_new_cluster_clone_of_a_stopped_member():
    with production(listed=4) as first:
        *others, original = first.members
        copy = first.forced_clone(original)
        first.check()
        original.stop()
        first.restart(copy, *others)
        serve(first.site, *others)
        original.start()
        first.check()


def test_a_clone_of_a_member_stays_out_of_the_cluster_even_after_that_member_is_wiped():
    with production() as first:
        first.clone(first.members[0]).options["name"] = "clone"
        first.check()
        first.wipe(first.members[0])
        first.check()


def test_a_replaced_host_joins_no_foreign_or_cloned_cluster_while_partitioned_from_its_own():
    with production(listed=5) as first:
        for visit in (first.stranger, first.forced_clone, first.replaced_host):
            visit(first.members[0])
            first.check()
        first.site.cut(first.site.visitors)
        first.site.wait(8.0)
        first.site.cut([])
        first.check()


def test_a_cluster_still_warns_of_its_clone_after_a_force_new_cluster_recovery():
    with production() as first:
        copy = first.forced_clone(first.members[0])
        first.check()
        _, survivor = recover(first.site, moves=False)
        assert copy.url in survivor.node.event_log.warning()
        first.site.await_one_cluster()


def test_a_wiped_ex_leader_rejoins_its_own_cluster_not_a_nearby_cloned_or_foreign_cluster():
    with production(listed=5) as first:
        first.forced_clone(first.members[0])
        first.stranger()
        first.check()
        first.wipe(next(each for each in first.members if each.node.local.is_leader))
        first.check()


@pytest.mark.parametrize("grown", ["original", "clone", "clone, unseen"])
def test_a_single_server_and_its_clone_both_keep_serving_when_one_adds_a_member(grown):
    with production(size=1) as first:
        site, (original,) = first.site, first.members
        copy, added = first.clone(original), site.visitors[1]
        added.checks = copy.checks
        if "unseen" not in grown:
            first.check()
        site.cut([original if grown == "original" else copy, added])
        added.start()
        site.wait(30.0, lambda: added.serving and not added.node.local.is_learner)
        site.cut([])
        site.wait(8.0)
        first.restart(original, copy)
        site.wait(15.0)
        assert all(each.serving and not each.endings for each in (original, copy, added))
        assert original.node.local.identity != copy.node.local.identity


def test_a_single_server_keeps_its_cluster_identity_after_its_peer_url_is_updated():
    with production(size=1, listed=1) as first:
        site, (server,) = first.site, first.members
        site.wait(15.0)
        moved = server.node.local.membership.in_order()[0]._replace(peer_urls=("http://new:2380",))
        update = server.node.reconfigurer.change(Action.UPDATE, moved)
        server.loop.run(lambda: server.loop.create_task(update))
        site.wait(15.0)
        assert server.node.local.membership.in_order() == [moved]
        assert server.node.local.identity == first.identity


@pytest.mark.parametrize("token", TOKENS)
def test_an_unrelated_server_at_a_dead_members_address_stays_a_separate_one_member_cluster(token):
    with production(token=token) as first:
        dead = first.members[-1]
        dead.stop()
        stranger = first.stranger()
        stranger.address = dead.address
        stranger.start()
        first.site.wait(10.0)
        assert stranger.serving
        assert stranger.node.local.alone


def test_a_wiped_member_with_another_cluster_token_does_not_join_through_the_same_urls():
    with production(token="production") as first:
        member = first.members[0]
        lose(first.site, member)
        member.options |= {"initial_cluster_token": "staging", "bootstrap_expect": 1}
        member.start()
        first.site.wait(15.0)
        assert not member.disk.has_data
        member.options["initial_cluster_token"] = TOKENS[0]
        member.start()
        first.check()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("joins", [False, True])
def test_a_majority_that_kept_writing_behind_a_cut_link_stops_beside_the_forced_member(
    joins, restarts
):
    with production(joins=joins) as first:
        *old, forced = first.members
        first.force_minority(forced, restarts=restarts)
        if not restarts:
            assert sorted(forced.node.event_log.expelled()) == [f"m{e.number}" for e in old]
        if joins:
            first.site.await_one_cluster()
            assert not forced.node.event_log.expelled()


def test_a_majority_that_only_heard_the_forced_member_for_long_stops_once_it_answers(monkeypatch):
    """Until then the survivor looks like a clone that advertises its original's URL."""
    with production(joins=False) as first:
        site, (*old, forced) = first.site, first.members
        with monkeypatch.context() as patch:
            patch.setattr(
                site, "at", lambda url, at=site.at: None if url == forced.url else at(url)
            )
            forced.start(forced=True)
            site.wait(2 * SERVED_SECONDS)
            assert not any(each.endings for each in old)
        site.wait(STOPPING_SECONDS)
        assert [each.endings[0] for each in old] == ["removed"] * 2


@pytest.mark.parametrize("unreachable", [0.0, UNREACHABLE_SECONDS])
@pytest.mark.parametrize("clocks_ran", [False, True])
@pytest.mark.parametrize("joins", [False, True])
def test_members_frozen_under_load_stop_when_they_wake_after_a_forced_recovery(
    joins, clocks_ran, unreachable
):
    with production(joins=joins) as first:
        first.force_beside_frozen(first.members[0], clocks_ran=clocks_ran, unreachable=unreachable)
        if joins:
            first.site.await_one_cluster()


@pytest.mark.parametrize("added", [0, 2])
def test_idle_members_that_wake_while_the_survivor_is_down_stop_at_its_return(added):
    """They get a call that it made during their freeze, and the calls of its new members."""
    with production(listed=5) as first:
        site, (survivor, *old) = first.site, first.members
        site.has_clients = False
        site.freeze(old)
        site.wait(3.0)
        survivor.start(forced=True)
        site.wait(15.0, lambda: survivor.serving)
        for member in site.visitors[:added]:
            member.start()
        site.wait(15.0)
        assert len(survivor.node.local.membership.voters) == 1 + added
        survivor.stop()
        for member in old:
            member.loop.wake(clocks_ran=True)
        site.wait(30.0)
        survivor.start()
        site.wait(2 * STOPPING_SECONDS)
        assert [each.endings[:1] for each in old] == [["removed"]] * 2


def test_members_that_freeze_while_polling_do_not_take_the_survivor_for_a_copy_of_itself():
    """One has the survivor's answer from before the recovery, and gets its call as it wakes."""
    with production() as first:
        site, (survivor, *old) = first.site, first.members
        old[0].loop.freeze()
        site.wait(4.0)
        first.force_beside_frozen(survivor, clocks_ran=False)


def test_an_idle_cluster_goes_on_beside_the_forced_clone_of_a_stopped_member_also_after_a_freeze():
    with production() as first:
        site, (original, *others) = first.site, first.members
        site.has_clients = False
        copy = first.copy_of(original)
        site.freeze(others)
        site.wait(15.0)
        copy.start(forced=True)
        site.wait(15.0)
        site.wake(others, clocks_ran=False)
        site.wait(15.0)
        assert all(each.serving and not each.endings for each in others)
        assert all(copy.url in each.node.event_log.warning() for each in others)


def test_an_idle_cluster_remembers_a_forced_clone_that_advertises_its_stopped_originals_url():
    with production(listed=4) as first:
        site, (original, *others) = first.site, first.members
        site.has_clients = False
        original.stop()
        copy = first.copy_of(original)
        copy.options["name"] = f"m{original.number}"
        copy.options["initial_advertise_peer_urls"] = (URL.parse(original.url),)
        copy.start(forced=True)
        site.wait(30.0)
        assert copy.serving
        for member in others:
            member.stop()
        for member in others:
            member.start()
            site.wait(10.0)
        assert all(each.serving and not each.endings for each in others)
        assert {each.node.local.identity for each in others} == {first.identity}


def test_a_member_that_starts_beside_a_forced_clone_that_is_slow_to_elect_itself_keeps_its_data():
    with production(listed=4) as first:
        first.members[0].options |= {"leader_priority": 0, "election_timeout": 3000}
        first.cold_forced_clone(first.members[0])
        first.check()


def test_force_new_cluster_in_a_minority_partition_stops_its_peer_there_and_later_the_majority():
    with site_of(layout=Layout(5, joins=False, by_name=True)) as site:
        serve(site, *site.machines)
        forced, neighbour, *majority = site.machines
        site.cut([forced, neighbour])
        site.wait(10.0)
        forced.start(forced=True)
        site.wait(5.0)
        assert (neighbour.endings[0], any(each.endings for each in majority)) == ("removed", False)
        site.cut([])
        site.wait(STOPPING_SECONDS)
        assert [each.endings[0] for each in majority] == ["removed"] * 3


def test_members_long_without_quorum_stop_as_removed_on_reaching_a_force_new_cluster_peer():
    with site_of(layout=Layout(3, joins=False, by_name=True)) as site:
        serve(site, *site.machines)
        waiting, booting, forced = site.machines
        booting.stop()
        site.cut([forced])
        forced.start(forced=True)
        site.wait(15.0)
        site.cut([])
        booting.start()
        site.wait(5.0)
        assert [each.endings[0] for each in (waiting, booting)] == ["removed"] * 2


def recover(site, *, moves):
    """The last machine is forced while the others are off; then they boot, and are a quorum."""
    *old, survivor = site.machines
    serve(site, *site.machines)
    for machine in site.machines:
        machine.stop()
    if moves:
        survivor.address = site.new_address()
    survivor.start(forced=True)
    serve(site, survivor)
    begun = site.scheduler.now
    for machine in old:
        machine.start()
    site.wait(12.0)
    assert set(site.serving_since(begun).values()) == {survivor.node.local.identity}
    return old, survivor


@pytest.mark.parametrize(("joins", "moves"), [(False, False), (True, False), (True, True)])
def test_old_members_stop_as_removed_after_a_force_new_cluster_recovery(joins, moves):
    with site_of(layout=Layout(3, joins, by_name=not joins)) as site:
        old, _ = recover(site, moves=moves)
        assert [each.endings[0] for each in old] == ["removed"] * 2


@pytest.mark.parametrize("joins", [False, True])
def test_force_new_cluster_on_a_connected_member_stops_the_healthy_majority_as_removed(joins):
    with site_of(layout=Layout(3, joins, by_name=True)) as site:
        serve(site, *site.machines)
        forced, *others = sorted(site.machines, key=lambda each: each.node.local.is_leader)
        forced.start(forced=True)
        site.wait(4.0)
        assert [each.endings[0] for each in others] == ["removed"] * 2


def test_old_members_do_not_vote_while_a_force_new_cluster_survivor_may_have_replaced_them():
    with site_of(layout=Layout(3, listed=2, grows=True)) as site:
        old, survivor = recover(site, moves=True)
        assert all("may have replaced" in each.node.event_log.abstaining for each in old)
        survivor.stop()
        serve(site, *old)
