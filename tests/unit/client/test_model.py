"""The model of all recipes (`simulated`): fixed seeds, new ones, and that no recipe is left out.

A failure names its seed, and `make recipes SEED=n` shows that run.
"""

from itertools import count

import pytest

from pykvd.client import AsyncClient, Client
from pykvd.cluster.node.observation import request_timings
from tests.harness.models import new_seeds
from tests.unit.client.simulated.model import Run
from tests.unit.client.simulated.plan import KINDS
from tests.unit.client.simulated.recipes import SCENARIOS

NO_RECIPES = {
    *("get", "get_text", "get_json", "range", "count", "scan", "put", "put_json", "increment"),
    *("delete", "txn", "compact", "lease", "existing_lease", "leases"),
    *("put_if_absent", "touch", "ttl", "get_many", "history", "revision_at"),
    *("from_env", "namespace", "close", "closed", "endpoints", "sync_endpoints"),
}
"""The clients' plain calls. Whatever waits for others or keeps state between calls is a recipe."""


def outside_the_model(client):
    public = {name for name in dir(client) if not name.startswith("_")}
    return public - NO_RECIPES - {each.method for each in SCENARIOS.values()}


@pytest.mark.parametrize("client", [Client, AsyncClient])
def test_every_recipe_is_in_the_model(client):
    assert not outside_the_model(client), "give it a scenario in simulated/recipes"
    newer = type("Newer", (client,), {"latch": lambda self: None})
    assert outside_the_model(newer) == {"latch"}


@pytest.mark.parametrize("seed", range(len(SCENARIOS)), ids=SCENARIOS)
def test_fixed_seeds(seed):
    run = Run(seed, clients=KINDS, seconds=8, burst=0)
    run.check()
    assert run.history.changes


@pytest.mark.long
@pytest.mark.parametrize("block", range(40))
def test_new_seeds(block):
    for seed in new_seeds(block, len(SCENARIOS)):
        Run(seed).check()


def test_a_seed_repeats_its_run_also_with_threads(monkeypatch):
    faults = ("lost messages", "crash", "interrupts")
    plan = {"recipe": "election", "clients": KINDS, "way": "pool", "faults": faults, "seconds": 4}
    plan["burst"] = 0
    first, second = Run(1, **plan), Run(1, **plan)
    first.check()
    monkeypatch.setattr(request_timings, "perf_counter", count().__next__)  # as on a busy machine
    second.check()
    assert first.lines() == second.lines()
