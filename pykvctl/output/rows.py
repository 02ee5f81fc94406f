"""Rows of the responses that come as tables; the simple format joins their cells by commas."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pykvctl.output.printer import EndpointHash, EndpointHealth, EndpointStatus
from pykvd.common.gotext.durations import format_duration
from pykvd.common.gotext.numbers import human_bytes

if TYPE_CHECKING:
    from pykvd.offline.snapshot_file import SnapshotHash, SnapshotStatus
    from pykvd.pb import rpc_pb2 as rpc

Rows = list[list[str]]

MEMBER_COLUMNS = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
HEALTH_COLUMNS = ("endpoint", "health", "took", "error")
HASH_COLUMNS = ("endpoint", "hash", "hash revision")
SNAPSHOT_COLUMNS = ("hash", "revision", "total keys", "total size", "version")
SNAPSHOT_HASH_COLUMNS = ("hash", "hash revision", "compact revision")
STATUS_COLUMNS = (
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
)


_ALARM_NAMES = ("NONE", "NOSPACE", "CORRUPT")


def alarm_name(alarm: int) -> str:
    """Name of an alarm type."""
    return _ALARM_NAMES[alarm] if alarm < len(_ALARM_NAMES) else str(alarm)


def yes_no(value: bool) -> str:
    """Spell a boolean as Go prints it: `true` or `false`."""
    return "true" if value else "false"


def member_rows(response: "rpc.MemberListResponse") -> Rows:
    """One row per member; a member that never started has no name."""
    return [
        [
            f"{member.ID:x}",
            "started" if member.name else "unstarted",
            member.name,
            ",".join(member.peerURLs),
            ",".join(member.clientURLs),
            yes_no(member.isLearner),
        ]
        for member in response.members
    ]


def health_rows(items: Sequence[EndpointHealth]) -> Rows:
    """Return a table row with the health of each endpoint."""
    return [
        [item.endpoint, yes_no(item.healthy), format_duration(item.took), item.error]
        for item in items
    ]


def status_rows(items: Sequence[EndpointStatus]) -> Rows:
    """Return a table row with the status of each endpoint."""
    return [_status_row(item) for item in items]


def _status_row(item: EndpointStatus) -> list[str]:
    status = item.status
    used = status.dbSizeInUse * 100 // status.dbSize if status.dbSize else 100
    return [
        item.endpoint,
        f"{status.header.member_id:x}",
        status.version,
        status.storageVersion,
        human_bytes(status.dbSize),
        human_bytes(status.dbSizeInUse),
        f"{100 - used}%",
        human_bytes(status.dbSizeQuota),
        yes_no(status.leader == status.header.member_id),
        yes_no(status.isLearner),
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
        status.downgradeInfo.targetVersion,
        yes_no(status.downgradeInfo.enabled),
    ]


def hash_rows(items: Sequence[EndpointHash]) -> Rows:
    """Return a table row with the hash of each endpoint."""
    return [
        [item.endpoint, str(item.response.hash), str(item.response.hash_revision)] for item in items
    ]


def snapshot_rows(status: "SnapshotStatus") -> Rows:
    """Return the single table row of `snapshot status`."""
    keys = str(status.total_keys)
    size = human_bytes(status.total_size)
    return [[f"{status.hash:x}", str(status.revision), keys, size, status.version]]


def snapshot_hash_rows(result: "SnapshotHash") -> Rows:
    """Return the single table row of `hashkv` for a snapshot file."""
    return [[str(result.hash), str(result.revision), str(result.compact_revision)]]
