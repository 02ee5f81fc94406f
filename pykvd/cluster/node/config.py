"""The settings of a node."""

from collections.abc import Mapping
from typing import NamedTuple


class NodeConfig(NamedTuple):
    """Settings of a node, in seconds and bytes."""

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
    #: Keep the cluster's feature level where it is.
    hold_level: bool = False
    #: Names by peer URL, for the log, of members that have not published their name yet.
    expected_names: Mapping[str, str] = {}
    #: Slower operations are logged: applying a command, and a request from arrival to answer.
    slow_apply: float = 0.1
    slow_request: float = 0.3
    #: Whether the audit log has a line for each change of a key.
    audit_writes: bool = False
    #: A lease's remaining time is recorded when a tenth of it is gone, at most this often.
    checkpoint_interval: float = 10.0
    #: Bytes of log that a leader keeps in memory for followers that still need them.
    spare_log_bytes: int = 128 << 20
    #: Members with a higher priority are made leader; with 0 a member leads only if no other can.
    leader_priority: int = 1
    #: The limit of the store's file, for which temporary files leave room; 0 or less is none.
    quota_bytes: int = 0

    @property
    def request_timeout(self) -> float:
        """How long a proposal may take, whatever the client's deadline (etcd's rule)."""
        return 5.0 + 2 * self.election_timeout

    @property
    def min_lease_ttl(self) -> int:
        """The shortest TTL granted: one and a half election timeouts, in whole seconds."""
        return -(-3 * round(self.election_timeout * 1000) // 2000)
