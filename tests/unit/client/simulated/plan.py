"""What a seed decides before its run begins."""

from random import Random
from typing import NamedTuple

from tests.unit.client.simulated.member import LEVELS

BLOCKS = ("with", "with, ended elsewhere")
WRAPPED = ("wait_for", "gather", "shield", "create_task")
"""Ways of asyncio; the blocking client makes bare calls instead."""
BARE = ("bare", *WRAPPED)
KINDS = ("asyncio", "blocking")
CLIENTS = (KINDS, KINDS, *((kind,) * count for kind in KINDS for count in (1, 2)))
OUTAGES = ("lost messages", "frozen member", "cut off", "restart", "crash", "long outage")
"""The faults after which calls may fail and leases may end."""
EDITS = ("meddling", "rewriting")
"""An operator deletes the recipe's own keys, or puts them again."""
FAULTS = (*OUTAGES, "interrupts", "compaction", "prefix quota", "store quota", *EDITS)
TENANTS = ("tenant", "tenant without namespace")
"""Users with only what `pykvctl auth app` grants."""
BURST = 200


class Plan(NamedTuple):
    recipe: str
    level: int
    clients: tuple[str, ...]
    way: str
    shared: bool
    """Whether the workers of a client share one object."""
    workers: int
    """Of each client."""
    faults: tuple[str, ...]
    latency: float
    seconds: float
    """How long the faults go on."""
    rounds: int
    """How often each worker then uses the same name without a pause."""
    burst: int
    """How many callers come at once in the end."""
    user: str

    @property
    def has_outages(self):
        return any(each in OUTAGES for each in self.faults)

    @property
    def has_losses(self):
        """Whether a holder may lose its key."""
        return self.has_outages or any(each in EDITS for each in self.faults)

    def __str__(self):
        return "; ".join(
            f"{name} {', '.join(value) if isinstance(value, tuple) else value}"
            for name, value in self._asdict().items()
        )


def draw_plan(seed, scenarios, **given):
    """The plan of a seed, except for the `given` fields. Successive seeds take turns at recipes."""
    rng = Random(f"{seed}/plan")
    recipe = given.get("recipe") or list(scenarios)[seed % len(scenarios)]
    # Without outages the manual excuses least, so the checks are strictest.
    possible = FAULTS if rng.random() < 0.6 else FAULTS[len(OUTAGES) :]
    plan = Plan(
        recipe=recipe,
        level=int(rng.choice(LEVELS)),
        clients=rng.choice(CLIENTS),
        way=rng.choice(scenarios[recipe].ways),
        shared=rng.random() < 0.6,
        workers=rng.choice([1, 2, 2, 3]),
        faults=tuple(each for each in possible if rng.random() < _chance(each)),
        latency=rng.choice([0.002, 0.02, 0.02, 0.2]),
        seconds=rng.choice([8, 15, 25]),
        rounds=rng.choice([1, 1, 5]),
        burst=BURST * (rng.random() < 0.04),
        user=rng.choice(["anyone"] * 3 + list(TENANTS)),
    )
    return plan._replace(**given)


def _chance(fault):
    rare = dict.fromkeys(("prefix quota", "store quota", "long outage", "rewriting"), 0.2)
    return {"interrupts": 0.7, "lost messages": 0.6, **rare}.get(fault, 0.4)
