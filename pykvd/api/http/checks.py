"""The checks of the health endpoints: alarms, the leader, and reads of this member."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from pykvd.common import memory
from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.mvcc.errors import CORRUPT_TEXT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from pykvd.cluster.archiver.archive_state import ArchiveState
    from pykvd.cluster.node.disks import DiskWatch
    from pykvd.cluster.node.event_log import EventLog
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.store.apply.applier import Applier

_ONE_KEY: Final = rpc.RangeRequest(key=b"\x00", limit=1, keys_only=True)
_NAMES: Final = {number: name for name, number in rpc.AlarmType.items()}

#: The name of the health check for stalled disk writes. etcd has no such check, so it is listed
#: only if it fails or is asked for.
DISK: Final = "disk"
#: Advice to the operator about each alarm.
ADVICE: Final = {
    "NOSPACE": (
        "The database of member {member:x} has reached its quota, and writes are refused. "
        "pykvctl doctor says whether history or keys must go; or raise --quota-backend-bytes. "
        "If the alarm then stays: pykvctl alarm disarm. --auto-compaction-retention with "
        "--early-compaction keeps history from filling the store again."
    ),
    "CORRUPT": (
        "The data of member {member:x} differs from that of the others, and writes are refused. "
        "Find that member with pykvctl endpoint hashkv --cluster, remove it, add it again with an "
        "empty data directory, then disarm: pykvctl alarm disarm."
    ),
}


class CheckError(Exception):
    """A health check has failed; the text says why."""


class HealthChecks:
    """The health checks of one member. Each check returns, or raises CheckError."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        peers: Peers,
        disks: DiskWatch,
        event_log: EventLog,
        backups: ArchiveState | None,
        serving: Callable[[], bool],
    ) -> None:
        """Set up a member's health checks; `serving` says whether it has finished starting."""
        self._local = local
        self._applier = applier
        self._reads = reads
        self._peers = peers
        self._disks = disks
        self._event_log = event_log
        self._serving = serving
        self._backups = backups
        self.live: dict[str, Callable[[], Awaitable[None]]] = {
            "serializable_read": self.read_locally,
            DISK: self.disk_is_alive,
        }
        self.ready: dict[str, Callable[[], Awaitable[None]]] = {
            "serializable_read": self.read_locally,
            "linearizable_read": self.read_through_the_leader,
            "non_learner": self.votes,
            "data_corruption": self.is_not_corrupt,
            DISK: self.disk_keeps_up,
        }

    def alarms(self, exclude: Collection[str] = ()) -> list[tuple[int, str]]:
        """Member and name of each active alarm, except those with names in `exclude`."""
        found = [
            (member, _NAMES.get(kind, "UNKNOWN")) for member, kind in sorted(self._applier.alarms)
        ]
        return [(member, name) for member, name in found if name not in exclude]

    @property
    def has_leader(self) -> bool:
        """Whether this member knows a leader."""
        return bool(self._local.leader)

    @property
    def is_corrupt(self) -> bool:
        """Whether this member knows that its data are corrupt."""
        return bool(self._local.corruption)

    def leaderless(self) -> str:
        """Describe which members are reachable if no leader is known; else return ""."""
        return "" if self.has_leader else self._event_log.leaderless(self._peers.network)

    def backups(self) -> dict[str, object] | None:
        """Return whether this member writes the backups, and if so their age and lag, as JSON.

        Returns None if backups are off.
        """
        state = self._backups
        if state is None:
            return None
        if not state.archives:
            return {"archives": False, **({"error": state.error} if state.error else {})}
        notices = {
            "behind": state.behind,
            "kept": state.kept,
            "pruning_held": state.pruning_held,
        }
        return {
            "archives": True,
            "snapshot_age_seconds": round(state.snapshot_age, 3),
            "restorable_age_seconds": round(state.restorable_age, 3),
            "lag_seconds": round(state.lag, 3),
            "error": state.error,
            **{key: notice._asdict() for key, notice in notices.items() if notice},
        }

    async def read_locally(self) -> None:
        """Read at most one key of this member's own state."""
        if memory.is_used_up():
            raise CheckError(memory.TEXT)
        try:
            self._applier.store.range(_ONE_KEY)
        # Any exception from the store's read means that the health check has failed.
        except Exception as error:  # noqa: BLE001
            raise CheckError(str(error) or type(error).__name__) from None

    async def read_through_the_leader(self) -> None:
        """Read at most one key, linearizably."""
        # While the member is starting or its disk is stalled, fail at once: the read would only end
        # with its timeout, later than most probes.
        if not self._serving():
            raise CheckError("; ".join(filter(None, ("the member is starting", self.leaderless()))))
        if trouble := self._disks.log.trouble(self._local.config.election_timeout):
            raise CheckError(trouble)
        try:
            await self._reads.read_barrier()
        except RpcError as error:
            raise CheckError("; ".join(filter(None, (error.message, self.leaderless())))) from None
        await self.read_locally()

    async def disk_keeps_up(self) -> None:
        """Fail while a write is outstanding for so long that clients should use another member."""
        if trouble := self._disks.unready():
            raise CheckError(trouble)

    async def disk_is_alive(self) -> None:
        """Fail while a write is outstanding for so long that it may never finish."""
        if trouble := self._disks.dead():
            raise CheckError(trouble)

    async def votes(self) -> None:
        """Fail on a learner, which is not ready for clients."""
        if self._local.is_learner:
            raise CheckError("not supported for learner")

    async def is_not_corrupt(self) -> None:
        """Fail while the CORRUPT alarm is active, or this member's store is corrupt."""
        if any(name == "CORRUPT" for _, name in self.alarms()):
            raise CheckError("alarm activated: CORRUPT")
        if self.is_corrupt:
            raise CheckError(CORRUPT_TEXT)


async def run_checks(
    checks: dict[str, Callable[[], Awaitable[None]]],
) -> dict[str, str]:
    """Run checks concurrently; returns their errors by name, empty if passed."""

    async def outcome(check: Callable[[], Awaitable[None]]) -> str:
        try:
            await check()
        except CheckError as error:
            return str(error)
        return ""

    outcomes = await asyncio.gather(*(outcome(check) for check in checks.values()))
    return dict(zip(checks, outcomes, strict=True))
