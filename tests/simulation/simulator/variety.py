"""Innocent variety: each member has its own flags, and new ones at each restart.

Operators change flags by rolling restarts, so members differ for a while, or for good. That damages
no data. So the members are compared in these runs, and any difference that they report is false.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from pykvd.common.levels import Level
from pykvd.store.mvcc.tables import FORMAT_KEY, META_TABLE
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from random import Random

    from pykvd.cluster.node.config import NodeConfig
    from pykvd.store.datadir.storage import Storage
    from tests.simulation.simulator.plan import Plan
    from tests.simulation.simulator.world import World

VARIETY_SHARE = 0.4
#: Their minimum TTLs are 1, 2, 3 and 5 s.
ELECTION_TIMEOUTS = (0.6, 1.2, 2.0, 3.0)
#: The values from which a member draws, by the field of `NodeConfig`.
VALUES = {
    "election_timeout": ELECTION_TIMEOUTS,
    "heartbeat_interval": (0.1, 0.2),
    "pre_vote": (True, True, False),
    "max_request_bytes": (1 << 20, 2 << 20),
    "snapshot_count": (5, 20, 1000),
    "snapshot_catchup": (0, 5, 50),
    "batch_interval": (0.02, 0.1, 0.5),
    "batch_limit": (1, 50, 10_000),
    "compaction_batch": (1, 2, 100),
    "compaction_pause": (0.0, 0.01, 0.3),
    "max_learners": (1, 2),
    "strict_reconfig": (False, True),
    "slow_apply": (0.001, 0.1),
    "slow_request": (0.001, 0.3),
    "audit_writes": (False, True),
    "leader_priority": (1, 1, 1, 2),
    "quota_bytes": (0, 2 << 30),
}
#: The fields of `NodeConfig` that are not drawn here, and why.
NOT_DRAWN = {
    "name": "each member has its own already",
    "client_urls": "simulated clients need none",
    "expected_names": "it follows from --initial-cluster",
    "hold_level": "`Rollout` draws it",
    "max_batch_interval": "the simulation of sites has its default, and draws its flag",
    "checkpoint_interval": "no flag sets it",
    "spare_log_bytes": "no flag sets it",
}


def with_variety(plan: Plan, rng: Random) -> Plan:
    """Return the plan of a run, which may now have variety."""
    # Runs with lasting faults bound each wait by the usual election timeout. Rot is true damage.
    if plan.lasting or plan.rot or rng.random() >= VARIETY_SHARE:
        return plan
    return replace(
        plan,
        variety=True,
        compare_seconds=0.2,
        faults=tuple(dict.fromkeys((*plan.faults, "stop", "pause"))),
        without_polls=(),
        # Without pre-votes a member whose clock is fast keeps the others from electing anybody.
        clock_skew=min(plan.clock_skew, 0.02),
        quiet_seconds=plan.quiet_seconds + 4 * max(ELECTION_TIMEOUTS),
    )


def varied(config: NodeConfig, storage: Storage, rng: Random) -> NodeConfig:
    """Return the settings with which a member starts on this storage."""
    drawn = {name: rng.choice(values) for name, values in VALUES.items()}
    # Below feature level 5 each member applies its own --max-learners, so that may not differ.
    if int(dict(storage.backend.table(META_TABLE)).get(FORMAT_KEY, b"1")) < Level.V0_7:
        del drawn["max_learners"]
    return config._replace(**drawn)


def check_no_difference(world: World) -> None:
    """Raise Violation if members reported a difference, although nothing has damaged their data."""
    different = [kind for kind, outcome in world.comparisons if outcome == "different"]
    if different and not world.plan.rot:
        raise Violation(f"healthy members were found different by {different}")
