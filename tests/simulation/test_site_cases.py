"""Lives of a `site` that once went wrong, written out. Nothing is excused in them."""

import json
from functools import partial

import pytest

from pykvd.cluster.autopilot import startup_policy
from pykvd.server.forming.split_brain_guard import SplitBrainGuard
from tests.simulation.simulator.run import SeedFailed
from tests.simulation.simulator.site import Layout, site_of
from tests.simulation.simulator.site_machine import SiteInspector
from tests.simulation.site_steps import lose, serve


def nobody_serves(site, seconds=12.0):
    site.wait(0.1)
    begun = site.scheduler.now
    site.wait(seconds)
    return not site.serving_since(begun)


def test_two_members_with_empty_logs_and_an_outdated_member_do_not_serve_as_a_majority():
    """One initial member has never run (seed 3067129222)."""
    with site_of(layout=Layout(joins=False, by_name=True)) as site:
        m0, m1, m2, m3, m4 = site.machines
        for machine in site.machines:
            machine.start()
        voted = []
        while len(voted) < 2:
            site.scheduler.run(site.scheduler.now + 0.001)
            voted = [each for each in (m1, m3) if each.node and each.node.raft.term == 2]
            site.cut(voted)
        site.wait(0.2)
        site.cut([])
        assert [each.node.raft.status().last_index for each in voted] == [1, 1]
        blank = m1.disk, m3.disk  # they have voted, and have no entry
        lose(site, *site.machines)
        serve(site, m0, m3, m4)
        m4.stop()
        serve(site, m0, m2, m3)
        for machine in site.machines:
            machine.stop()
        m1.disk, m3.disk = blank
        for machine in (m1, m3, m4):
            machine.start()
        assert nobody_serves(site)


def test_a_wiped_member_forms_no_serving_majority_with_a_new_member_and_an_outdated_member():
    """Those that it can ask have never run either."""
    with site_of(layout=Layout(joins=False, by_name=True)) as site:
        m0, m1, m2, m3, m4 = site.machines
        serve(site, m0, m3, m4)
        m4.stop()
        lose(site, m0, m3)
        for machine in (m1, m2, m3):
            machine.start()
        site.wait(5.0, lambda: m3.node)
        m2.stop()
        m1.stop()
        m1.start()
        m4.start()
        assert nobody_serves(site)


@pytest.mark.parametrize("moves", [False, True])
def test_wiped_seed_members_do_not_bootstrap_but_join_a_survivor_after_force_new_cluster(moves):
    with site_of(layout=Layout()) as site:
        *listed, m3, m4 = site.machines
        serve(site, *site.machines)
        lose(site, *listed, moves=moves)
        for machine in listed:
            machine.start()
        assert nobody_serves(site)
        lose(site, m4)
        m4.start()
        m3.start(forced=True)
        site.await_one_cluster()
        assert len(site.checks.writes[m3.node.local.identity]) < m3.node.store.revision - 1


@pytest.mark.parametrize("heard", ["answering", "calling", "later"])
def test_a_member_started_from_a_disk_copy_older_than_all_its_peers_discards_that_data(heard):
    with site_of(layout=Layout(grows=True)) as site:
        m0, m1, m2, m3, m4 = site.machines
        serve(site, m0)
        copy = m0.copy_disk()
        serve(site, *site.machines)
        lose(site, m0)  # the others have no reason to call its old id now
        serve(site, *site.machines)
        if heard == "calling":
            lose(site, m1, m2)
        m0.stop()
        m0.disk, m0.address = copy, site.new_address()
        m0.start()
        if heard == "later":
            site.checks.forgetful = True
            site.cut([m0])
            site.wait(10.0, lambda: m0.serving)
            assert m0.serving
            site.cut([])
        site.wait(5.0, lambda: m0.disk is not copy)
        assert m0.disk is not copy
        assert site.checks.forked == ({copy.identity} if heard == "later" else set())
        if heard == "calling":
            m3.start(forced=True)
        else:  # it was removed, and the member that has its name may only be restarting
            site.wait(15.0)
            assert not m0.disk.has_data
            lose(site, m0)
        serve(site, *site.machines)
        assert m0.node.local.identity == m4.node.local.identity


def forbid_campaigns(machine, monkeypatch):
    """Until the machine's next start, whatever its guard decides."""
    raft, abstain = machine.network.node.raft, SplitBrainGuard._abstain

    def leave_it_alone(guard, reason):
        if guard._raft is raft:
            guard._event_log.abstaining = reason
        else:
            abstain(guard, reason)

    machine.loop.run(partial(raft.allow_campaigns, allowed=False))
    monkeypatch.setattr(SplitBrainGuard, "_abstain", leave_it_alone)


@pytest.mark.parametrize("joins", [False, True])
def test_members_rolled_back_to_old_disk_copies_do_not_serve_until_the_up_to_date_peer_leads(
    joins, monkeypatch
):
    with site_of(layout=Layout(3, joins, by_name=True)) as site:
        *old, whole = site.machines
        serve(site, *site.machines)
        copies = [each.copy_disk() for each in old]
        serve(site, *site.machines)
        whole.stop()
        for machine, copy in zip(old, copies, strict=True):
            machine.stop()
            machine.disk = copy
        whole.start()
        forbid_campaigns(whole, monkeypatch)
        for machine in old:
            machine.start()
        assert nobody_serves(site)
        whole.start()
        site.await_one_cluster()


def test_a_member_learns_of_its_removal_though_all_peers_have_new_disks_and_addresses():
    with site_of(layout=Layout(4)) as site:
        *others, away = site.machines
        serve(site, *site.machines)
        old = away.copy_disk()
        for machine in (away, *others):
            lose(site, machine, moves=True)
            serve(site, *site.machines)
        away.stop()
        away.disk = old
        away.start()
        site.wait(5.0, lambda: away.disk is not old)
        assert site.trace[-2].endswith("ends: UNAVAILABLE: etcdserver: server stopped")
        assert site.trace[-3].endswith("m3 ends: removed")
        site.await_one_cluster()


def test_a_wiped_member_does_not_recover_its_old_id_from_a_peer_with_an_empty_log():
    with site_of(layout=Layout(3)) as site:
        wiped, whole, blank = site.machines
        for machine in site.machines:
            machine.start()
        while not blank.disk.has_data:
            site.scheduler.run(site.scheduler.now + 0.001)
        blank.stop()
        serve(site, wiped, whole)
        lose(site, wiped)
        wiped.start()
        site.wait(2.0)
        whole.stop()
        blank.start()
        site.wait(15.0)
        assert not wiped.disk.has_data
        serve(site, *site.machines)


def test_a_learner_serves_again_after_the_same_leader_restarts_and_is_reelected():
    """Its follower sees no other leader meanwhile, and has lost a full window of proposals."""
    with site_of(layout=Layout(2, grows=True)) as site:
        leader, learner = site.machines
        serve(site, leader)
        learner.start()
        site.wait(10.0, lambda: learner.serving)
        assert learner.node.local.is_learner
        leader.start()
        serve(site, leader, learner)


@pytest.mark.parametrize("has_store", [False, True])
def test_a_disk_from_bootstrap_time_is_discarded_if_its_member_has_since_run_on_another_disk(
    has_store,
):
    """It has only its promise, or a store without any entry."""
    with site_of(layout=Layout(3)) as site:
        for machine in site.machines:
            machine.start()
        while not any(each.disk.has_data for each in site.machines):
            site.scheduler.run(site.scheduler.now + 0.001)
        machine = next(each for each in site.machines if each.disk.has_data == has_store)
        early = machine.disk
        lose(site, machine)
        whole, away = (each for each in site.machines if each is not machine)
        site.wait(0.5)
        away.stop()
        serve(site, machine, whole)
        machine.stop()
        machine.disk = early
        machine.start()
        site.wait(10.0, lambda: machine.disk is not early)
        assert any("its data are gone" in line for line in site.trace)
        assert not early.identity


def test_force_new_cluster_on_a_learner_never_tells_peers_new_state_under_its_old_identity(
    monkeypatch,
):
    """It has made itself a voter, and still has the identity of the cluster that it leaves."""
    with site_of(layout=Layout(2, grows=True)) as site:
        voter, learner = site.machines
        serve(site, voter)
        learner.start()
        site.wait(10.0, lambda: learner.serving)
        site.wait(1.0)
        last = learner.node.raft.status().last_index
        old, told = learner.node.local.identity, []
        learner.stop()
        applied = SiteInspector.applied

        def tell(inspector, entry):
            applied(inspector, entry)
            if inspector.host is learner:
                with pytest.raises(StopIteration) as answer:
                    inspector.node.peer_events.forwarded("meet", b'{"kind": "hello"}').send(None)
                told.append(json.loads(answer.value.value))

        monkeypatch.setattr(SiteInspector, "applied", tell)
        learner.start(forced=True)
        site.wait(10.0, lambda: learner.serving)
        before = [each for each in told if each["identity"] == old]
        assert 0 < len(before) < len(told)
        assert not any(each["removed"] for each in before)
        assert all(each["applied"][0] <= last for each in before)


def restart_copies_of_all_listed_members(delay):
    """They list only each other and all answer, as after a usual restart; two others know more."""
    with site_of(layout=Layout()) as site:
        listed = site.machines[:3]
        serve(site, *listed)
        site.wait(2.0)
        copies = [each.copy_disk() for each in listed]
        serve(site, *site.machines)
        for machine, copy in zip(listed, copies, strict=True):
            machine.stop()
            machine.disk = copy
        site.wait(6.0)
        site.scheduler.run(site.scheduler.now + delay)
        for machine in listed:
            machine.start()
        site.wait(10.0)
        assert not site.checks.forked


def test_the_simulation_detects_rolled_back_members_starting_without_awaiting_unlisted_peers(
    monkeypatch,
):
    def hasty(disk, heard):
        is_complete = (
            isinstance(disk, startup_policy.Data)
            and heard.responses
            and all(heard.responses.values())
        )
        return decide(disk, heard._replace(seconds=startup_policy.LISTEN) if is_complete else heard)

    delays = (0.0, 0.2, 0.4, 0.6, 0.8)  # the others call once a second
    list(map(restart_copies_of_all_listed_members, delays))
    decide = startup_policy.decide
    monkeypatch.setattr(startup_policy, "decide", hasty)
    with pytest.raises(SeedFailed, match="a member with more could be heard"):
        list(map(restart_copies_of_all_listed_members, delays))
