"""Collects the voters' health reports on the leader, and transfers leadership if one is fitter."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from pykvd.cluster.autopilot.leadership import (
    PAUSE,
    Move,
    Report,
    TransferPolicy,
    TransferReason,
    Voter,
)
from pykvd.cluster.node.disks import DiskWatch, WatchedFile
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger
from pykvd.common.pacing import Pacer
from pykvd.raft import Role

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.node.driver import LogWriter, RaftDriver
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.peers import Peers
    from pykvd.store.datadir.storage import Storage

#: The peer call that asks a member for its health `Report`, which it sends as a JSON object.
REPORT = "report"
#: The fraction of an election timeout that a member may take to send its health report.
REPORT_TIMEOUT_SHARE = 0.25
#: Election timeouts by which a member that should not lead delays its campaigns, so that other
#: members win first.
RELUCTANCE = 3

_log = get_logger("node")


class Leadership:
    """Moves leadership away from a member with a slow disk, broken links or a low priority."""

    def __init__(
        self,
        local: LocalMember,
        driver: RaftDriver,
        peers: Peers,
        storage: Storage,
        log: LogWriter,
        name: Callable[[int], str],
    ) -> None:
        """Set up the watch on this member's disks and the health reports that move leadership.

        `name` gives the name of a member in log lines.
        """
        self._local = local
        self._driver = driver
        self._raft = driver.raft
        self._peers = peers
        self._name = name
        self._backend = backend = storage.backend
        self._timeout = timeout = local.config.election_timeout
        self.disks = DiskWatch(
            WatchedFile(
                "log", lambda: storage.wal.directory, lambda: (driver.writing(), 0), timeout
            ),
            WatchedFile("store", lambda: backend.environment.path, backend.writing, timeout),
            log.sync_seconds,
            timeout,
            lambda: Pacer.synced + backend.statistics.bulk_commits,
        )
        #: Whether this member is about to stop or leave, and so must not be made leader.
        self.stopping = False
        self._loop = asyncio.get_running_loop()
        self._ticked = self._polled_at = self._loop.time()
        self._policy: TransferPolicy | None = None
        self._polling: asyncio.Task[None] | None = None
        self._voters: dict[int, Voter] = {}
        self._commit = 0
        #: When each member was last known as the leader, on the loop's clock.
        self._led: dict[int, float] = {}
        self._raft.set_priority(local.config.leader_priority)
        peers.serve(REPORT, self._respond)

    @property
    def reluctant(self) -> bool:
        """Whether this member should lead only if no other can: stalled disk, or priority 0."""
        return self.disks.stalled or not self._local.config.leader_priority

    def tick(self, now: float) -> None:
        """Check the disks for stalls; as leader, regularly collect the voters' health reports."""
        heartbeat = self._local.config.heartbeat_interval
        # Count at most two heartbeats as disk wait: while the whole process was paused, finished
        # writes could not be reported.
        self.disks.tick(min(now - self._ticked, 2 * heartbeat))
        self._ticked = now
        self._raft.delay_campaigns(RELUCTANCE if self.reluctant else 0)
        unfit = self.disks.stalled or self.stopping
        self._raft.set_priority(None if unfit else self._local.config.leader_priority)
        if not self._local.is_leader:
            self._policy = None
            self._voters = {}
            self._led[self._local.leader] = now
        elif self.disks.stalled or now - self._polled_at >= self._timeout:
            idle = self._polling is None or self._polling.done()
            if idle and len(self._local.membership.members) > 1:
                self._polled_at = now
                self._polling = self._loop.create_task(self._poll())

    def stop(self) -> None:
        """Cancel the round of health reports that is being collected."""
        if self._polling:
            self._polling.cancel()

    def best_successor(self) -> int:
        """Return the id of the active other voter that is fittest to lead; 0 if there is none."""
        status = self._raft.status()
        voters = [
            (self._fitness(member), progress.match, member)
            for member, progress in status.progress.items()
            if member != status.id and member in status.conf_state.voters and progress.recent_active
        ]
        return max(voters)[-1] if voters else 0

    def _fitness(self, member_id: int) -> tuple[bool, int]:
        voter = self._voters.get(member_id) or Voter(member_id, Report())
        return voter.is_fit and voter.report.slowest < self._timeout, voter.report.priority

    async def _poll(self) -> None:
        before = self._raft.status()
        voters = before.conf_state.voters
        others = [each for each in voters if each != self._local.member_id]
        reports = await asyncio.gather(*map(self._ask, others))
        status = self._raft.status()
        if status.role is not Role.LEADER or status.conf_state.voters != voters:
            return
        # A follower counts as caught up if it has the commit index of the previous round. Under
        # load a healthy follower is always a little behind the present commit index.
        needed = self._commit if self._policy else before.commit
        self._commit = status.commit
        self._voters = {
            member: Voter(member, report, status.progress[member].match >= needed)
            for member, report in zip(others, reports, strict=True)
            if report
        }
        if status.transferee:
            return
        reporting = list(self._voters.values())
        now = self._loop.time()
        if self._policy is None:
            failed = {each for each, at in self._led.items() if now - at < PAUSE * self._timeout}
            self._policy = TransferPolicy(self._local.member_id, self._timeout, failed)
        if move := self._policy.next_move(self._report(), reporting, len(voters), now):
            self._transfer(move)

    def _transfer(self, move: Move) -> None:
        log = _log.info if move.reason is TransferReason.PRIORITY else _log.warn
        log(f"handing leadership to {self._name(move.to)}", reason=move.reason.value)
        self._raft.transfer_leader(move.to)
        self._driver.process()

    async def _ask(self, member_id: int) -> Report | None:
        try:
            response = await self._peers.call(
                member_id, REPORT, b"", REPORT_TIMEOUT_SHARE * self._timeout
            )
        except RpcError:
            return None
        fields = json.loads(response)
        return Report(**{name: fields[name] for name in Report._fields if name in fields})

    async def _respond(self, _payload: bytes) -> bytes:
        return json.dumps(self._report()._asdict()).encode()

    @property
    def _voter_ids(self) -> list[int]:
        return [each.id for each in self._local.membership.voters]

    def _report(self) -> Report:
        disks = self.disks
        return Report(
            priority=self._local.config.leader_priority,
            log_wait=disks.log.wait,
            store_wait=disks.store.wait,
            slowest=disks.slowest,
            sync=disks.sync,
            reaches=[each for each in self._voter_ids if self._peers.is_connected(each)],
            stopping=self.stopping,
            corrupt=bool(self._backend.altered),
        )
