"""The model of all recipes (`simulated`): fixed seeds, new ones, and that no recipe is left out.

A failure names its seed, and `make recipes SEED=n` shows that run.
"""

from itertools import count
from random import Random
from types import SimpleNamespace

import pytest

from pykvd.client import AsyncClient, Client
from pykvd.cluster.node.observation import request_timings
from pykvd.pb.kv_pb2 import KeyValue
from tests.harness.excuses import assert_few_skip
from tests.harness.models import new_seeds
from tests.unit.client.simulated.history import Change, History
from tests.unit.client.simulated.model import Run
from tests.unit.client.simulated.plan import KINDS, draw_plan
from tests.unit.client.simulated.recipes import SCENARIOS
from tests.unit.client.simulated.recipes.queues import Clear, Getting

NO_RECIPES = {
    *("get", "get_text", "get_json", "range", "count", "scan", "put", "put_json", "increment"),
    *("delete", "txn", "compact", "lease", "existing_lease", "leases"),
    *("put_if_absent", "touch", "ttl", "get_many", "children", "history", "revert", "revision_at"),
    *("from_env", "namespace", "close", "closed", "endpoints", "sync_endpoints"),
}
"""The clients' plain calls. Whatever waits for others or keeps state between calls is a recipe."""


def outside_the_model(client):
    public = {name for name in dir(client) if not name.startswith("_")}
    return public - NO_RECIPES - {each.method for each in SCENARIOS.values()}


@pytest.mark.parametrize("client", [Client, AsyncClient])
def test_every_client_recipe_has_a_scenario_in_the_simulation_model(client):
    assert not outside_the_model(client), "give it a scenario in simulated/recipes"
    newer = type("Newer", (client,), {"latch": lambda self: None})
    assert outside_the_model(newer) == {"latch"}


@pytest.mark.parametrize("seed", range(len(SCENARIOS)), ids=SCENARIOS)
def test_client_recipes_keep_their_guarantees_in_fault_simulations_with_fixed_seeds(seed):
    run = Run(seed, clients=KINDS, seconds=8, burst=0)
    run.check()
    assert run.history.changes


@pytest.mark.slow
def test_recipe_simulation_counts_election_checks_skipped_when_a_deposed_leader_resigns_late():
    plan = {"way": "pool releases", "shared": True, "faults": ("meddling",), "workers": 3}
    runs = [
        Run(seed, recipe="election", burst=0, seconds=8, **plan) for seed in (80032, 80110, 80258)
    ]
    for run in runs:
        run.check()
    assert any(run.counts["not checked: leads beside a late resign"] for run in runs)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_each_recipe_simulation_check_is_skipped_in_only_a_limited_share_of_random_runs():
    counts = []
    # Only the semaphore has waits for a free place, and ten runs are too few for their share.
    semaphores = range(list(SCENARIOS).index("semaphore"), 20 * len(SCENARIOS), len(SCENARIOS))
    for seed in {*range(10 * len(SCENARIOS)), *semaphores}:
        (run := Run(seed, burst=0)).check()
        counts.append(run.counts)
    shares = {"lost items": 0.2, "delays": 0.1, "attempts": 0.1, "the limit of attempts": 0.5}
    shares["refusals of a barrier"] = 0.2
    shares["names of running handlers"] = 0.3
    shares["leads beside a late resign"] = 0.1
    shares["ends of waits"] = 0.5  # only failed waits count, and many of those began in a fault
    # The manual promises these only with a sound connection, and six plans in ten may break it.
    timely = (
        "reports of losses",
        "what a holder believes",
        "keys that stay",
        "waits for a free place",
    )
    assert_few_skip(counts, shares | dict.fromkeys(timely, 0.7))


def test_queue_simulation_excuses_a_missing_item_only_if_a_queue_clear_may_have_removed_it():
    history, world = History(), SimpleNamespace(rng=Random(0))
    run = SimpleNamespace(plan=draw_plan(0, SCENARIOS), history=history, world=world, namespace=b"")
    scenario = Getting(run)
    scenario.clears.append(Clear(since=5, until=7.5))
    values = b"lost before", b"lost meanwhile", b"cleared", b"lost later"
    before, meanwhile, cleared, later = (
        KeyValue(key=b"q#/job/" + each, value=each) for each in values
    )
    changes = before, before, meanwhile, cleared, meanwhile, cleared, later, later
    for revision, kv in enumerate(changes, 2):  # the second change of a key deletes it
        history.add(revision, [Change(revision, kv, deleted=history.has(kv))])
    assert list(filter(scenario.may_be_cleared, values)) == [b"cleared"]


@pytest.mark.long
@pytest.mark.parametrize("block", range(40))
def test_client_recipes_keep_their_guarantees_in_fault_simulations_with_fresh_seeds(block):
    for seed in new_seeds(block, len(SCENARIOS)):
        Run(seed).check()


def test_a_recipe_simulation_with_threads_gives_the_same_trace_for_the_same_seed(monkeypatch):
    faults = ("lost messages", "crash", "interrupts")
    plan = {"recipe": "election", "clients": KINDS, "way": "pool", "faults": faults, "seconds": 4}
    plan["burst"] = 0
    first, second = Run(1, **plan), Run(1, **plan)
    first.check()
    monkeypatch.setattr(request_timings, "perf_counter", count().__next__)  # as on a busy machine
    second.check()
    assert first.lines() == second.lines()


@pytest.mark.slow
def test_a_count_that_compactions_interrupt_until_its_deadline_is_a_timeout():
    Run(16300397, recipe="queue claim").check()


@pytest.mark.slow
def test_a_timeout_and_a_late_success_that_are_stored_together_leave_no_marker():
    Run(121899812, recipe="work").check()
