"""The checks of progress find each mechanism that is taken out."""

import pytest

from pykvd.store.lessor import Lessor
from tests.simulation import test_liveness
from tests.simulation.simulator.liveness import LivenessWorld
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import SeedFailed, run_world

KEEPER = "pykvd.cluster.node.leader.leases.LeaseKeeper"


def nothing(*_):
    return None


@pytest.mark.parametrize(
    ("trouble", "name", "value", "finding"),
    [
        (
            "broken connections",
            "pykvd.raft.forwarding.ProposalOutbox.handle_response",
            nothing,
            "not finished",
        ),
        (
            "broken connections",
            "pykvd.raft.forwarding.ProposalOutbox.probe",
            nothing,
            "not finished",
        ),
        (
            "broken connections",
            "pykvd.raft.forwarding.ProposalInbox.admit",
            lambda *_: True,
            "Violation",
        ),
        ("slow follower", "pykvd.raft.read_only.ReadOnly.lags", nothing, "pile up"),
        ("new leaders", f"{KEEPER}._record_inherited", nothing, "not ended"),
        ("new leaders", "pykvd.store.lessor.Lessor._time_with_leader", lambda *_: 0, "not ended"),
    ],
)
def test_the_liveness_check_detects_each_injected_forwarding_read_or_lease_bug(
    monkeypatch, trouble, name, value, finding
):
    monkeypatch.setattr(name, value)
    with pytest.raises(SeedFailed, match=finding):
        [run_world(LivenessWorld(seed, trouble)) for seed in range(20)]


def test_the_liveness_check_detects_one_heartbeat_round_per_read(monkeypatch):
    monkeypatch.setattr("pykvd.raft.read_only.MAX_ROUNDS", 10_000)
    monkeypatch.setattr("pykvd.raft.read_only.ReadOnly.overlap", nothing)
    with pytest.raises(SeedFailed, match=r"pile up|not finished"):
        run_world(LivenessWorld(0, "slow leader"))


def test_the_simulation_detects_a_new_leader_that_shortens_lease_ttls_too_much(monkeypatch):
    right = Lessor._time_with_leader
    monkeypatch.setattr(Lessor, "_time_with_leader", lambda *values: 3 * right(*values))
    with pytest.raises(Violation, match="ended at"):
        test_liveness.test_only_an_unrenewed_lease_ends_while_leaders_keep_crashing(3, 60, 14)
