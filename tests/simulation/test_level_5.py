"""The rise to level 5, at once or after a comparison of leases, and what the level brings."""

from contextlib import suppress

import pytest

from pykvd.cluster.node import feature_level
from pykvd.common.etcd.errors import RpcError
from pykvd.common.levels import HIGHEST, LOWEST, Level
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.membership import Action, Member
from tests.harness.models import new_seeds
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.rollout import Release
from tests.simulation.simulator.run import run_world
from tests.simulation.simulator.script import Script
from tests.simulation.simulator.world import World


@pytest.fixture
def upgrade(monkeypatch):
    """Members announce level 4 as their highest until this is called."""
    monkeypatch.setattr(feature_level, "HIGHEST", Level.V0_6)
    return lambda level=HIGHEST: monkeypatch.setattr(feature_level, "HIGHEST", level)


@pytest.fixture
def disputes(monkeypatch):
    """The results of all comparisons."""
    found, propose = [], feature_level.FeatureLevel._propose

    def noting(self, disputed=None):
        found.extend([] if disputed is None else [disputed])
        propose(self, disputed)

    monkeypatch.setattr(feature_level.FeatureLevel, "_propose", noting)
    return found


def wait_for_level(script, level):
    script.until(lambda: all(x.serving and x.node.local.level == level for x in script.members))


def upgrade_under_faults(seeds, upgrade, disputes):
    """The simulation's own checks require that the level rises in the end."""
    for seed in seeds:
        upgrade(Level.V0_6)
        world = World(seed)
        world.scheduler.after(world.rng_for("upgrade").uniform(1, world.plan.seconds), upgrade)
        run_world(world)
    assert disputes
    assert not any(disputes)


def test_a_feature_level_upgrade_under_faults_reports_no_false_lease_mismatch(upgrade, disputes):
    upgrade_under_faults(range(3), upgrade, disputes)


@pytest.mark.parametrize("release", [Release.NEW, Release.HELD])
def test_a_new_cluster_serves_at_level_5_although_a_member_has_never_run(release):
    script = Script()
    *early, late = script.members
    for process in script.members:
        process.next_release = release
    seen = []

    def start_late():
        seen.extend(each.node.local.level for each in early)
        del late.start
        late.start()

    def wait_for_clients():
        if all(each.serving for each in early):
            start_late()
        else:
            script.world.scheduler.after(0.001, wait_for_clients)

    late.start = wait_for_clients
    with script:
        assert seen == [LOWEST] * 2
        script.run(5)
        expected = LOWEST if release is Release.HELD else HIGHEST
        assert [each.node.local.level for each in script.members] == [expected] * 3


def test_the_feature_level_rises_although_a_member_is_removed_while_leases_are_compared(
    upgrade, disputes
):
    upgrade_under_faults([1170823163], upgrade, disputes)


@pytest.mark.long
@pytest.mark.parametrize("block", range(5))
def test_a_feature_level_upgrade_reports_no_false_lease_mismatch_for_fresh_seeds(
    upgrade, disputes, block
):
    upgrade_under_faults(new_seeds(block, 10), upgrade, disputes)


@pytest.mark.parametrize("struck", ["leader", "odd one"])
@pytest.mark.parametrize("fault", ["crash", "cut"])
def test_a_feature_level_upgrade_reconciles_diverged_leases_despite_a_crash_or_partition(
    upgrade, disputes, struck, fault
):
    with Script(size=3, snapshot_count=5, snapshot_catchup=0) as script:
        wait_for_level(script, Level.V0_6)
        leader, odd = script.leader, script.followers[0]
        for lease in (7, 8):
            script.do(leader, Method.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=1000))
            script.put(leader, b"k%d" % lease, lease=lease)
        script.run(1)
        for process in script.members:
            if process is not odd:
                process.node.applier.lessor.bind(7)
        script.put(leader, b"k")
        script.run(1)
        last = leader.node.raft.status().last_index
        upgrade()
        script.until_exactly(lambda: leader.node.raft.status().last_index > last)
        victim = leader if struck == "leader" else odd
        victim.crash() if fault == "crash" else script.isolate(victim)
        script.run(20)
        assert {x.node.local.level for x in script.members} == {Level.V0_6}
        victim.start()
        script.reconnect()
        wait_for_level(script, HIGHEST)
        assert disputes[-1] == [7]
        for process in script.members:
            leases = process.node.applier.lessor.leases
            assert (leases[7].bound, leases[8].bound) == (True, False)


@pytest.mark.parametrize(("proposer", "learners"), [(0, 1), (1, 2)])
def test_all_members_apply_a_learner_add_by_the_proposers_max_learners_setting(proposer, learners):
    with Script(size=3, max_learners=1) as script:
        generous = script.members[1]
        generous.crash()
        generous.config = generous.config._replace(max_learners=2)
        generous.start()
        wait_for_level(script, HIGHEST)
        process = script.members[proposer]

        async def change(action):
            for number in (8, 9):
                learner = Member(number, "", (f"http://m{number}:2380",), is_learner=True)
                with suppress(RpcError):
                    await process.node.reconfigurer.change(action, learner)

        for action, count in ((Action.ADD, 3 + learners), (Action.REMOVE, 3)):
            process.loop.create_task(change(action))
            script.run(5)
            assert [len(x.node.local.membership.members) for x in script.members] == [count] * 3


def test_a_leader_of_0_14_that_has_removed_itself_proposes_no_level_above_its_own():
    run_world(World(16200105))
