"""Lost and returning disks, on virtual time (`site`); planted faults show that it can fail."""

from collections import Counter

import pytest

from pykvd.cluster.autopilot.bootstrap import to_propose
from pykvd.cluster.autopilot.startup_policy import Serve
from pykvd.store.apply.cluster_state import identity_request
from pykvd.store.datadir.known_cluster import KnownCopies
from tests.harness.excuses import assert_few_skip
from tests.harness.models import new_seed
from tests.simulation.simulator.run import SeedFailed
from tests.simulation.simulator.site import Layout, run_site, site_of

SEEDS_MAX = 200
RARE = (
    *("old disk refused", "bootstrap withheld", "old copy stopped", "other cluster told"),
    *("served by itself", "recovered by force", "forced outside the list"),
)


def take_any_disk(patch):
    patch.setattr("pykvd.cluster.peer.inbound.refusal", lambda *_: "")
    patch.setattr(
        "pykvd.cluster.discovery.join_loop.to_propose", lambda *given: to_propose(*given[:2])
    )


def keep_identity_when_forced(patch):
    patch.setattr(
        "pykvd.cluster.node.force_new_cluster.identity_request",
        lambda new, **_: identity_request(new),
    )


def listen_to_nobody(patch):
    patch.setattr("pykvd.cluster.autopilot.startup_policy.LISTEN", 0.0)


#: Each fault, and how it shows.
PLANTED = {
    take_any_disk: "now serves|alarm CORRUPT|has lost",
    keep_identity_when_forced: "two clusters|has lost",
    listen_to_nobody: "beside|could be heard|after the recovery these serve",
}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.quick
def test_random_disk_losses_never_split_a_cluster_or_let_it_accept_an_outdated_disk(seed):
    assert run_site(seed)["clusters"]


def form(site):
    for machine in site.machines:
        machine.start()
    site.wait(15.0)


def replace_disk(site, machine):
    """Returns the old disk, whose member the cluster has removed."""
    machine.stop()
    old, machine.disk = machine.disk, site.new_disk()
    machine.start()
    site.await_one_cluster()
    machine.stop()
    return old


def force_a_survivor_that_was_taken_for_a_copy(site):
    for machine in site.machines:
        machine.stop()
    survivor = site.machines[0]
    survivor.start(forced=True)
    site.wait(10.0, lambda: survivor.serving)
    KnownCopies(survivor.node.local.directory).note({survivor.node.local.identity})
    for machine in site.machines:
        machine.start()


def test_members_rejoin_a_force_new_cluster_survivor_even_if_it_was_once_seen_as_a_clone():
    with site_of(layout=Layout(3)) as site:
        form(site)
        force_a_survivor_that_was_taken_for_a_copy(site)
        site.await_one_cluster()


@pytest.mark.parametrize("reason", ["has its name now", "hears only"])
def test_a_removed_member_stuck_waiting_rejoins_once_the_operator_follows_its_advice(reason):
    """Its successor is gone (seed 2700100649), or its cluster is (seed 2700100734)."""
    with site_of(layout=Layout(3)) as site:
        form(site)
        removed = site.machines[2]
        removed.disk, removed.address = replace_disk(site, removed), site.new_address()
        removed.start()
        site.wait(15.0)
        if reason == "hears only":
            force_a_survivor_that_was_taken_for_a_copy(site)
            site.wait(15.0)
        assert reason in removed.waiting_for
        removed.follow_advice()
        site.await_one_cluster()


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_lost_disk_simulations_pass_for_fresh_seeds_and_reach_the_rare_paths():
    first = new_seed()
    runs = [run_site(seed) for seed in range(first, first + SEEDS_MAX)]
    assert_few_skip(runs, {"lost writes": 0.1, "revisions": 0.1, "joins without help": 0.02})
    counts = sum(runs, Counter())
    assert not [each for each in RARE if not counts[each]]


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("plant", PLANTED, ids=lambda plant: plant.__name__)
def test_the_lost_disk_simulation_detects_each_planted_fault(plant, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(SeedFailed, match=PLANTED[plant]):
        list(map(run_site, range(SEEDS_MAX)))


@pytest.mark.long
def test_the_simulation_detects_wiped_members_bootstrapping_despite_a_known_live_cluster(
    monkeypatch,
):
    """Written out: few random lives hide a survivor for long after it was heard."""
    monkeypatch.setattr("pykvd.store.datadir.known_cluster.KnownCluster.note", lambda *_: None)
    failure = pytest.raises(SeedFailed, match="though it knows of another")
    with failure, site_of(layout=Layout(4)) as site:
        *listed, survivor = site.machines
        for machine in site.machines:
            machine.start()
        site.wait(15.0)
        for machine in listed:
            machine.stop()
            machine.disk = site.new_disk()
            machine.start()
        site.wait(8.0)
        survivor.stop()
        site.wait(30.0)


@pytest.mark.long
def test_the_simulation_detects_a_member_that_leads_from_an_outdated_log(monkeypatch):
    monkeypatch.setattr("pykvd.cluster.autopilot.startup_policy._with_entries", lambda *_: Serve())
    failure = pytest.raises(SeedFailed, match=r"serves alone|could be heard")
    with failure, site_of(layout=Layout(3, grows=True)) as site:
        first = site.machines[0]
        first.start()
        site.wait(8.0)
        copy = first.copy_disk()
        for machine in site.machines:
            machine.start()
        site.wait(20.0)
        first.stop()
        first.disk = site.new_disk()  # the others have no reason to call its old id now
        first.start()
        site.wait(20.0)
        assert all(each.serving for each in site.machines)
        first.stop()
        first.disk, first.address = copy, site.new_address()
        first.start()
        site.wait(30.0)


@pytest.mark.long
def test_the_simulation_detects_a_missing_split_brain_warning_after_force_new_cluster(monkeypatch):
    monkeypatch.setattr("pykvd.cluster.node.event_log.EventLog.warning", lambda _: "")
    failure = pytest.raises(SeedFailed, match="is silent about")
    with failure, site_of(layout=Layout(3)) as site:
        for machine in site.machines:
            machine.start()
        site.wait(15.0)
        for machine in site.machines:
            machine.start(forced=True)
        site.wait(30.0)
