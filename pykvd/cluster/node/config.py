"""The settings of a node."""

from collections.abc import Mapping
from typing import NamedTuple


class NodeConfig(NamedTuple):
    """The settings that a node takes from the member's configuration, in seconds and bytes."""

    name: str
    client_urls: tuple[str, ...]
    heartbeat_interval: float
    election_timeout: float
    pre_vote: bool
    max_request_bytes: int
    snapshot_count: int
    batch_interval: float
    batch_limit: int
    snapshot_catchup: int
    compaction_batch: int
    compaction_pause: float
    max_learners: int
    strict_reconfig: bool
    #: While small writes keep coming, a commit of the store may wait this many seconds instead of
    #: `batch_interval`.
    max_batch_interval: float = 0.0
    #: Whether to keep the cluster's feature level from rising (--hold-level).
    hold_level: bool = False
    #: Member names by peer URL, so that log lines can name members that have not published theirs.
    expected_names: Mapping[str, str] = {}
    #: A command that takes more seconds than this to apply is logged as slow.
    slow_apply: float = 0.1
    #: A request that takes more seconds than this from arrival to response is logged as slow.
    slow_request: float = 0.3
    #: Whether the audit log has a line for each change of a key.
    audit_writes: bool = False
    #: A lease's remaining TTL is checkpointed when a tenth of it has passed, but at most once in
    #: this many seconds.
    checkpoint_interval: float = 10.0
    #: Bytes of log that a leader keeps in memory for followers that still need them.
    spare_log_bytes: int = 128 << 20
    #: Leadership moves to members with a higher priority; with 0 a member leads only if no other
    #: can.
    leader_priority: int = 1
    #: The backend quota in bytes, for which temporary files leave room on the disk; 0 or less is
    #: none.
    quota_bytes: int = 0

    @property
    def request_timeout(self) -> float:
        """The seconds that a proposal may take, whatever the client's deadline (etcd's rule)."""
        return 5.0 + 2 * self.election_timeout

    @property
    def min_lease_ttl(self) -> int:
        """The shortest lease TTL granted: one and a half election timeouts, in whole seconds."""
        return -(-3 * round(self.election_timeout * 1000) // 2000)
