"""The flags that may differ between the members of one cluster, and between a member's starts."""

from random import Random
from typing import Any

#: Values by field of `Config`. The election timeouts give three different shortest lease TTLs.
VALUES: dict[str, tuple[Any, ...]] = {
    "heartbeat_interval": (300, 400),
    "election_timeout": (1000, 1200, 1500, 2100),
    "pre_vote": (True, True, False),
    "leader_priority": (0, 1, 1, 1, 2),
    "strict_reconfig_check": (True, False),
    "max_learners": (2, 3),
    "stabilization_time": (0.5, 1.0, 2.0),
    "snapshot_count": (10, 100, 1000),
    "snapshot_catchup_entries": (1, 5, 50),
    "backend_batch_interval": (0.05, 0.1, 1.0),
    "backend_batch_limit": (2, 10_000),
    "compaction_batch_limit": (10, 1000),
    "compaction_sleep_interval": (0.01, 0.1),
    "max_request_bytes": (1 << 16, 1 << 22),
    "quota_backend_bytes": (0, 1 << 30),
    "warning_apply_duration": (0.1, 1.0),
    "warning_unary_request_duration": (0.3, 3.0),
}
#: For runs that are written out, and depend on their timing.
FIXED = {
    "heartbeat_interval": 400,
    "election_timeout": 1200,
    "max_learners": 2,
    "stabilization_time": 1.0,
    "snapshot_catchup_entries": 5,
}
LONGEST_ELECTION_SECONDS = max(VALUES["election_timeout"]) / 1000


def drawn_flags(rng: Random) -> dict[str, Any]:
    return {name: rng.choice(values) for name, values in VALUES.items()}
