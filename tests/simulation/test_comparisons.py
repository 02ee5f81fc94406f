"""The consistency checks find members that began with different data, and accuse no equal ones."""

from collections import Counter
from dataclasses import replace
from itertools import product
from random import Random

import pytest

from pykvd.cluster.maintenance import consistency
from pykvd.cluster.maintenance.checksums import SHARED, SLICE, TABLES
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server import wiring
from pykvd.store.apply.commands import Command
from tests.harness.models import new_seeds
from tests.harness.table_changes import (
    grant_root,
    lengthen_leases,
    raise_auth_revision,
    renumber_leases,
    salt_passwords,
)
from tests.simulation.simulator.plan import draw_plan
from tests.simulation.simulator.run import run_seed
from tests.simulation.simulator.site import Site, site_of
from tests.simulation.simulator.site_starts import EMPTY, LAYOUT, made_sources, prepare

NO_MEMBER_BLAMED = {(consistency.UNKNOWN_MEMBER, rpc.CORRUPT)}


@pytest.fixture(scope="module")
def sources():
    with made_sources() as made:
        yield made


@pytest.fixture
def every_round(monkeypatch):
    """Compare the tables as often as the slices, so that a short run meets every race."""
    monkeypatch.setattr(consistency, "ROUNDS_BETWEEN_TABLES", 1)
    monkeypatch.setattr(consistency, "ROUNDS_BEFORE_RETRY", 1)


def comparisons_of(seeds):
    """Run clusters with every kind of fault but a changed value, which is a true difference."""
    total = Counter()
    for seed in seeds:
        plan = replace(draw_plan(Random(f"{seed}/compared")), rot=False, compare_seconds=0.2)
        found = run_seed(seed, plan).comparisons
        assert not [kind for kind, outcome in found if outcome == "different"], seed
        total += found
    return total


def test_identical_members_raise_no_corruption_alarm_under_random_faults(every_round):
    found = comparisons_of(range(6))
    assert found[TABLES, "equal"] > 20
    assert found[SLICE, "equal"] > 20


@pytest.mark.long
@pytest.mark.parametrize("chunk", range(8))
def test_identical_members_raise_no_corruption_alarm_for_fresh_seeds(every_round, chunk):
    assert comparisons_of(new_seeds(chunk, 50))[TABLES, "equal"]


def mix(site, sources, starts, leader, monkeypatch):
    """Form one cluster as releases before 0.12.0 did; returns the checks of the leader, started."""
    monkeypatch.setattr(wiring, "initial_data_of", lambda *_: None)
    prepare(site, sources, starts, "restored")
    return start_comparing(site, leader)


def start_comparing(site, leader):
    """Start all machines; returns the checks of the leader, started."""
    for machine in site.machines:
        machine.options["leader_priority"] = 2 if machine.number == leader else 1
        machine.start()
    chosen = site.machines[leader]
    site.wait(60.0, lambda: all(e.serving for e in site.machines) and chosen.node.local.is_leader)
    assert chosen.node.local.is_leader
    monitors = {}
    for machine in site.machines:
        machine.loop.run(lambda m=machine: monitors.update({m: wiring.make_monitor(m.node)}))
    chosen.loop.run(monitors[chosen].start)
    return monitors[chosen]


def alarms(site):
    return {alarm for each in site.machines if each.node for alarm in each.node.applier.alarms}


def propose(site, command, request, through=0):
    machine = site.machines[through]
    proposing = machine.node.writes.proposals.execute(command, request)
    machine.loop.run(lambda: machine.loop.create_task(proposing))


@pytest.mark.parametrize("leader", [0, 2])
@pytest.mark.parametrize(("pair", "third"), [("etcd", "later etcd"), (EMPTY, "etcd")])
def test_members_started_from_different_keys_raise_a_corrupt_alarm_that_names_no_member(
    sources, monkeypatch, pair, third, leader
):
    with site_of(layout=LAYOUT) as site:
        # The members differ, so the checks of what they acknowledge would fail.
        site.checks.acknowledged = site.checks.has_all = lambda *_: None
        mix(site, sources, (pair, pair, third), leader, monkeypatch)
        site.wait(20.0, lambda: alarms(site))
        site.wait(10.0)
        assert alarms(site) == NO_MEMBER_BLAMED


def differences(monitor):
    return {each for each, differs in monitor.table_differences.verdicts().items() if differs}


@pytest.mark.parametrize("leader", [0, 2])
@pytest.mark.parametrize(
    ("third", "tables"),
    [
        ("other users", {"auth", "users"}),
        ("other leases", {"leases"}),
        ("other quotas", {"quotas"}),
    ],
)
def test_members_with_different_tables_are_named_with_the_table_and_go_on_writing(
    sources, monkeypatch, third, tables, leader
):
    with site_of(layout=LAYOUT) as site:
        monitor = mix(site, sources, ("snapshot", "snapshot", third), leader, monkeypatch)
        site.wait(20.0, lambda: differences(monitor))
        ids = [each.node.local.member_id for each in site.machines]
        others = ids[:2] if leader == 2 else ids[2:]
        assert differences(monitor) == set(product(others, tables))
        revision = site.machines[0].node.store.revision
        site.wait(70.0)
        assert alarms(site) == set()
        assert site.machines[0].node.store.revision > revision
        assert differences(monitor) == set(product(others, tables))


def test_a_difference_in_leases_is_no_longer_reported_once_that_lease_has_ended(
    sources, monkeypatch, every_round
):
    with site_of(layout=LAYOUT) as site:
        monitor = mix(site, sources, ("snapshot", "snapshot", "other leases"), 0, monkeypatch)
        site.wait(20.0, lambda: differences(monitor))
        assert differences(monitor)
        third = site.machines[2]
        (lease_id,) = third.node.applier.lessor.leases
        propose(site, Command.LEASE_REVOKE, rpc.LeaseRevokeRequest(ID=lease_id), through=2)
        site.wait(5.0)
        assert differences(monitor) == set()


@pytest.mark.parametrize(
    ("start", "change"), [("other leases", lengthen_leases), ("other users", salt_passwords)]
)
def test_members_that_differ_only_in_ttls_or_password_hashes_form_a_cluster_and_count_as_equal(
    sources, start, change
):
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, [start] * 3, "restored")
        change(site.machines[2].disk.directory)
        monitor = start_comparing(site, 0)
        site.wait(10.0)
        assert monitor.outcomes[TABLES, "equal"]
        assert not monitor.outcomes[TABLES, "different"]
        equal = {table for _, table in monitor.table_differences.verdicts()}
        assert equal == {"auth", "users", "roles", "leases", "quotas"}
        assert alarms(site) == set()


@pytest.mark.parametrize(
    ("start", "change"),
    [
        ("other leases", renumber_leases),
        ("other users", grant_root),
        ("other users", raise_auth_revision),
    ],
)
def test_a_first_start_is_refused_for_other_lease_ids_user_roles_or_auth_revision(
    sources, start, change
):
    with site_of(layout=LAYOUT) as site:
        prepare(site, sources, [start] * 3, "restored")
        change(site.machines[2].disk.directory)
        for machine in site.machines:
            machine.start()
        site.wait(10.0)
        assert not site.machines[2].serving
        assert "began with different data" in site.machines[2].network.node.event_log.abstaining


@pytest.mark.parametrize("pair", ["etcd", EMPTY])
def test_an_idle_cluster_with_divergent_data_raises_the_alarm_again_after_a_disarm(
    sources, monkeypatch, pair
):
    monkeypatch.setattr(Site, "_use", lambda _: None)
    with site_of(layout=LAYOUT) as site:
        mix(site, sources, (pair, pair, "etcd, written later"), 0, monkeypatch)
        site.wait(20.0, lambda: alarms(site))
        assert alarms(site) == NO_MEMBER_BLAMED
        propose(site, Command.ALARM, rpc.AlarmRequest(action="DEACTIVATE", alarm=rpc.CORRUPT))
        site.wait(0.5, lambda: not alarms(site))
        assert not alarms(site)
        site.wait(5.0)
        assert alarms(site) == NO_MEMBER_BLAMED


@pytest.mark.parametrize("leader", [0, 2])
def test_members_that_differ_only_in_compacted_revision_raise_no_corruption_alarm(
    sources, monkeypatch, every_round, leader
):
    with site_of(layout=LAYOUT) as site:
        starts = ("other users", "other users", "other compaction")
        monitor = mix(site, sources, starts, leader, monkeypatch)
        site.wait(30.0)
        assert monitor.outcomes[SHARED, "equal"] > 10
        assert set(monitor.uncompared_seconds().values()) == {0.0}
        # A revision that only the pair still has; then one that makes all three equal.
        for revision in (5, 20):
            propose(site, Command.COMPACT, rpc.CompactionRequest(revision=revision))
            site.wait(10.0)
        assert {each.node.store.compact_revision for each in site.machines} == {20}
        assert alarms(site) == set()
