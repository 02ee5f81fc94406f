"""Breaks each rule of ADR 18, and sees a test of `test_fast_elections` fail."""

import pytest

from pykvd.cluster.node.leader.leases import Confirmation
from pykvd.raft.fast_election import FastElection
from pykvd.store.lessor import Lessor
from tests.simulation import test_fast_elections as cases
from tests.simulation.simulator.planted import FAULTS
from tests.simulation.simulator.raft_checks import Violation


def test_the_simulation_detects_campaigning_without_pre_votes(monkeypatch):
    monkeypatch.setattr(FastElection, "_is_won", lambda *_: True)
    with pytest.raises(AssertionError, match="an election"):
        cases.test_connection_resets_and_proxy_or_follower_restarts_cause_no_election(
            3, cases.reject_a_minority
        )


def test_the_split_vote_test_fails_if_pre_votes_are_granted_to_every_candidate(monkeypatch):
    monkeypatch.setattr(
        FastElection,
        "_respond",
        lambda self, _, asked: self._raft.respond_to_vote(asked, grant=True),
    )
    with pytest.raises(AssertionError):
        cases.test_slow_disks_and_links_split_no_votes(3, 0.2, 0.1)


def trust_own_clock(patch):
    FAULTS["renewals unconfirmed"][1](patch)


def give_no_grace(patch):
    patch.setattr(Confirmation, "grace", lambda _: 0.0)


def end_grace_at_a_renewal(patch):
    patch.setattr(Lessor, "_restart", lambda self, each, now: self._run_until(each, now + each.ttl))


#: What happens to the leader, the members that never poll, and a fault that ends the lease early.
DEPOSED = [
    (cases.rejected, (), trust_own_clock),
    (cases.frozen, (), trust_own_clock),
    (cases.renewed_at_both, (), end_grace_at_a_renewal),
    (cases.others_restarted, (), give_no_grace),
]


@pytest.mark.parametrize(("event", "without_polls", "plant"), DEPOSED)
def test_the_simulation_detects_injected_election_bugs_that_expire_a_renewed_lease_early(
    event, without_polls, plant, monkeypatch
):
    plant(monkeypatch)
    with pytest.raises(Violation, match="lease 1 of 8s, renewed at"):
        cases.test_a_fast_election_never_expires_a_renewed_lease_early(event, without_polls)
