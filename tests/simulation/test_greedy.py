"""Greedy clients on a network of limited bandwidth: all promises hold, and others are served."""

from __future__ import annotations

import pytest

from tests.harness.models import seeds
from tests.simulation.simulator.network import NetworkConditions
from tests.simulation.simulator.operation import Method, Outcome
from tests.simulation.simulator.plan import FAULTS, Plan
from tests.simulation.simulator.run import run_seed

#: An entry of the least size takes a quarter of a second, all Puts of a greedy client 3 s.
#: Without jitter a link keeps the order, as TCP does.
NARROW = NetworkConditions(bandwidth=1_000_000, jitter=0.0)
ONLY_PUTS = dict.fromkeys(("get", "delete", "txn", "lease"), 0.0)


def plan(**settings: object) -> Plan:
    return Plan(network=NARROW, seconds=7.0, think_seconds=0.1, patience=(6.0,), **settings)


@pytest.mark.parametrize("seed", seeds(12, short=1))
def test_writes_of_other_clients_overtake_the_backlog_of_a_greedy_client(seed: int) -> None:
    world = run_seed(seed, plan(greedy=1, clients=6, weights=ONLY_PUTS))
    puts = [each for each in world.history if each.method is Method.PUT and each.invoked > 3.0]
    greedy = [each for each in puts if each.request.key == b"greedy"]
    others = [each for each in puts if each.request.key != b"greedy"]
    assert any(each.member == greedy[0].member for each in others)
    assert all(each.outcome is Outcome.ANSWERED for each in greedy + others)
    passed = [
        sum(quiet.invoked < each.returned < quiet.returned for each in greedy) for quiet in others
    ]
    # Entries have 13 Puts: one being answered, two in flight, its own, and two on the link before
    # the news of its commit. Without turns it waits for nearly all 150.
    assert max(passed) <= 6 * 13


@pytest.mark.parametrize("seed", seeds(20, short=1))
def test_cluster_invariants_hold_with_greedy_clients_and_faults(seed: int) -> None:
    run_seed(seed, plan(greedy=2, faults=FAULTS, peace_seconds=3.0, curses=0.05))
