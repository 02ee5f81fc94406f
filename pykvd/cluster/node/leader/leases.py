"""The leader's work for leases: revoke expired ones, record the remaining time of the others.

The leader records a lease's remaining time in the Raft log: whenever a tenth of the TTL has passed
unrenewed, soon after an election, and at a graceful stop. Before the leader renews such a lease, it
removes that record. So a record proves that the lease was not renewed since, and the next leader
may count down from the moment of the record instead of from the full TTL.
"""

import asyncio
import math
import struct
from collections import deque
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from math import inf
from typing import Protocol

from google.protobuf.message import Message

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.responder import IGNORED, IgnoredOutcome, Responder
from pykvd.common.etcd.errors import Code
from pykvd.common.steps import STEP
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import ReadState, Role
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF, Identity
from pykvd.store.lessor import Lease, Lessor

#: The most revokes of expired leases that are in flight, because other commands wait behind them.
EXPIRY_BATCH = 500
#: Seconds between two checks for expired leases (etcd's figure).
EXPIRY_INTERVAL = 0.5
CHECKPOINT_BATCH = 1000
#: The most leases that a new leader checkpoints in one EXPIRY_INTERVAL after its election.
INHERITED_BATCH = 5000
#: Leases that expire within the same period of this many seconds form a group. The groups are
#: revoked in rotation, so that a mass expiry does not delay later leases.
GROUP_S = 0.5
#: The seconds that a new leader adds to each lease at least. A leader relies on no more, because
#: its successor may have a shorter election timeout than its own.
LEAST_GRACE_S = 1.0
#: For this fraction of the grace period after a majority confirmed it, a leader may renew leases by
#: itself. The rest of the period allows for clock drift.
VALID_SHARE = 2 / 3
#: The fraction of the grace period after which the leader asks a majority to confirm it again.
RECONFIRM_SHARE = 1 / 4

#: The ReadIndex context of a leadership confirmation: the term and the time of the request. Its
#: length tells it from the shorter context of a client's read.
_CONTEXT = struct.Struct(">Qd")


class Propose(Protocol):
    """The signature of `Proposals.propose`, by which the leader's parts propose commands."""

    def __call__(
        self,
        command: Command,
        payload: bytes,
        request: Message,
        responder: Responder,
        *,
        as_leader: bool,
        caller: Identity | None = None,
    ) -> None:
        """Propose a command to Raft; `responder` gets the outcome once it is applied."""


class LeaseKeeper:
    """Revokes expired leases and checkpoints the others' remaining TTL, while this member leads.

    It waits until `keeps()` is true: before the member has applied what earlier leaders did, its
    clocks may lack renewals that those leaders have acknowledged.
    """

    def __init__(
        self,
        lessor: Lessor,
        propose: Propose,
        keeps: Callable[[], bool],
        *,
        checkpoint_interval: float,
        retry_after: float,
    ) -> None:
        self._lessor = lessor
        self._propose = propose
        self._keeps = keeps
        self._checkpoint_interval = checkpoint_interval
        self._retry_after = retry_after
        self._loop = asyncio.get_running_loop()
        self._now = self._loop.time
        self._overdue = Overdue()
        self._revoking = 0
        self._continuing = self._stopped = self._resuming = False
        #: The leases taken over from earlier leaders, which are checkpointed from the time
        #: `_record_at` on.
        self._inherited: list[Lease] = []
        self._record_at = inf
        #: The number of leases that this member, as leader, found expired.
        self.expired = 0

    def promote(self, grace: float) -> None:
        """Take the leases over as the new leader, and add `grace` seconds to each."""
        now = self._lessor.awake_at = self._now()
        self._lessor.promote(now, grace)
        # A new leader checkpoints the remaining TTL of all leases, a second after the extra time
        # (`grace`) that it gave them. Checkpoints have whole seconds, so an earlier one would show
        # no time used.
        self._inherited = list(self._lessor.leases.values())
        self._record_at = now + grace + 1

    def tick(self) -> None:
        """Revoke expired leases and checkpoint inherited ones; called every EXPIRY_INTERVAL."""
        now = self._now()
        # After the process was paused, skip one tick, so that the renewals that have arrived
        # meanwhile are read before any lease expires.
        self._resuming = self._lessor.time(now) < now and not self._resuming
        if self._resuming:
            return
        self._lessor.awake_at = now
        self.expire()
        if now >= self._record_at:
            self._record_inherited()

    def _record_inherited(self) -> None:
        """Checkpoint the next leases that were taken over at the election.

        Without an early checkpoint, leases would never end while leaders keep changing.
        """
        if not self._lessor.primary:
            self._inherited = []
        elif self._inherited and self._keeps():
            some = self._inherited[-INHERITED_BATCH:]
            del self._inherited[-INHERITED_BATCH:]
            self._checkpoint_some(some, 0, len(some), early=True)

    def expire(self) -> None:
        """Propose to revoke each expired lease; each gets its own revision.

        This is one step; more follow in later loop iterations, and when revokes are applied.
        """
        lessor = self._lessor
        now = self._lessor.time(self._now())
        if lessor.start_clocks():
            self._continue_soon()
        if self._stopped or not self._keeps():
            return
        for lease_id in lessor.expired(now, STEP):
            self._overdue.add(lessor.leases[lease_id])
        for lease_id in self._overdue.take(EXPIRY_BATCH - self._revoking):
            lease = lessor.leases.get(lease_id)
            # Check the expiry again: while the lease was queued it may have been revoked, or got a
            # new deadline after an election.
            if lease and lease.expiry <= now:
                self._revoke(lease_id)
        if lessor.has_due(now) or (self._overdue and self._revoking < EXPIRY_BATCH):
            self._continue_soon()

    async def expire_all(self) -> None:
        """Revoke all leases that have expired, and wait until those revokes are applied."""
        self.expire()
        while self._revoking or self._continuing:  # noqa: ASYNC110 - once, at a start
            await asyncio.sleep(0.001)

    def _continue_soon(self) -> None:
        if not self._continuing:
            self._continuing = True
            self._loop.call_soon(self._continue)

    def _continue(self) -> None:
        self._continuing = False
        self.expire()

    def _revoke(self, lease_id: int) -> None:
        request = rpc.LeaseRevokeRequest(ID=lease_id)
        payload = request.SerializeToString()
        expiry = _Expiry(self, lease_id)
        self._propose(Command.LEASE_REVOKE, payload, request, expiry, as_leader=True, caller=ITSELF)
        self.expired += 1
        self._revoking += 1

    def revoke_ended(self, lease_id: int, *, gone: bool) -> None:
        """Handle the outcome of an expired lease's revoke; retry later unless it is `gone`."""
        self._revoking -= 1
        if not gone:
            self._lessor.retry(lease_id, self._now() + self._retry_after)
        elif self._overdue:
            self._continue_soon()

    def stop(self) -> None:
        """Stop proposing revokes and checkpoints of leases."""
        self._stopped = True

    def checkpoint(self) -> None:
        """Propose to record the remaining time of leases that were not renewed for a while."""
        if self._keeps():
            self._checkpoint_some(
                list(self._lessor.leases.values()), 0, CHECKPOINT_BATCH, early=False
            )

    def _checkpoint_some(self, leases: list[Lease], start: int, most: int, early: bool) -> None:
        """Checkpoint the due leases from position `start` on, in steps, up to `most` of them."""
        if self._stopped or not self._keeps():
            return
        present = self._lessor.leases
        some = [each for each in leases[start : start + STEP] if present.get(each.id) is each]
        left = self._lessor.to_checkpoint(
            self._now(), 0 if early else self._checkpoint_interval, some
        )
        due = [pair for pair in left if self._has_lost_enough(*pair, early)][:most]
        if due:
            request = self._checkpoint_request(due)
            payload = request.SerializeToString()
            self._propose(Command.LEASE_CHECKPOINT, payload, request, IGNORED, as_leader=True)
        if len(due) < most and start + STEP < len(leases):
            self._loop.call_soon(
                self._checkpoint_some, leases, start + STEP, most - len(due), early
            )

    def _has_lost_enough(self, lease_id: int, remaining: int, early: bool) -> bool:
        lease = self._lessor.leases[lease_id]
        recorded = lease.remaining or lease.ttl
        return recorded - remaining >= (
            1 if early else max(self._checkpoint_interval, lease.ttl / 10)
        )

    def last_checkpoint(self) -> rpc.LeaseCheckpointRequest:
        """Return a checkpoint of every lease's remaining TTL, for a graceful stop."""
        while self._lessor.start_clocks():
            pass
        left = self._lessor.to_checkpoint(self._now(), 0.0) if self._keeps() else []
        return self._checkpoint_request(left)

    def _checkpoint_request(self, leases: list[tuple[int, int]]) -> rpc.LeaseCheckpointRequest:
        """Build the checkpoint command for these pairs of lease id and remaining seconds."""
        for lease_id, _ in leases:
            self._lessor.leases[lease_id].recording += 1
        checkpoints = [rpc.LeaseCheckpoint(ID=lease, remaining_TTL=left) for lease, left in leases]
        return rpc.LeaseCheckpointRequest(checkpoints=checkpoints)


class _Expiry(IgnoredOutcome):
    """The responder of an expired lease's revoke, which tells the `LeaseKeeper` the outcome."""

    def __init__(self, keeper: LeaseKeeper, lease_id: int) -> None:
        self._keeper = keeper
        self._lease_id = lease_id

    def reply(self, message: bytes) -> None:  # noqa: ARG002
        """Tell the lease keeper that the expired lease is revoked."""
        self._keeper.revoke_ended(self._lease_id, gone=True)

    def fail(self, code: int, message: str) -> None:  # noqa: ARG002
        """Have the lease keeper retry the revoke later, unless the lease no longer exists."""
        self._keeper.revoke_ended(self._lease_id, gone=code == Code.NOT_FOUND)


class Overdue:
    """The queue of expired leases that wait to be revoked, grouped by their time of expiry.

    The groups are served in rotation, so a lease does not wait for a mass of leases that expired
    before it. Within a group leases with keys come first, and of those the short ones: locks and
    registrations.
    """

    def __init__(self) -> None:
        self._groups: dict[int, list[tuple[bool, int, float, int]]] = {}
        self._rotation: deque[int] = deque()

    def __bool__(self) -> bool:
        return bool(self._rotation)

    def add(self, lease: Lease) -> None:
        """Queue an expired lease for its revoke."""
        number = int(lease.expiry // GROUP_S)
        if number not in self._groups:
            self._groups[number] = []
            self._rotation.append(number)
        heappush(self._groups[number], (not lease.keys, lease.ttl, lease.expiry, lease.id))

    def take(self, count: int) -> list[int]:
        """Remove up to `count` leases from the queue; return their ids in order of expiry."""
        taken: list[tuple[float, int]] = []
        while self._rotation and len(taken) < count:
            number = self._rotation.popleft()
            taken.append(heappop(self._groups[number])[2:])
            if self._groups[number]:
                self._rotation.append(number)
            else:
                del self._groups[number]
        return [lease_id for _, lease_id in sorted(taken)]


class Confirmation:
    """Confirms leadership by ReadIndex rounds, so that the leader may renew leases alone (ADR 18).

    If a majority responds to a heartbeat, any successor is elected after that heartbeat was sent,
    and adds a grace period to each lease. That covers the renewals of one such period from then.
    """

    def __init__(self, local: LocalMember, driver: RaftDriver) -> None:
        self._local = local
        self._raft = driver.raft
        self._process = driver.process_soon
        self._timeout = local.config.election_timeout
        # The shortest grace period, in seconds, by which the next leader will extend each lease. A
        # grace period is at least LEAST_GRACE_S, except that a leader which is the only member adds
        # one election timeout, which may be shorter.
        self._expected_grace = min(self._timeout, LEAST_GRACE_S)
        #: The seconds after which the leader asks for the next confirmation.
        self.interval = RECONFIRM_SHARE * self._expected_grace
        self._asked = -math.inf

    def is_due(self, now: float) -> bool:
        """Return whether `interval` has passed since the last request."""
        return now - self._asked >= self.interval

    def request(self, now: float) -> None:
        """As leader, start a ReadIndex round to confirm the leadership."""
        if self._raft.role is Role.LEADER and not self._local.alone:
            self._asked = now
            self._raft.read_index(_CONTEXT.pack(self._raft.term, now))
            self._process()

    def take(self, states: Sequence[ReadState]) -> list[ReadState]:
        """Record the ReadIndex results that confirm leadership; return those of clients' reads."""
        others = []
        for state in states:
            if len(state.context) != _CONTEXT.size:
                others.append(state)
                continue
            term, asked = _CONTEXT.unpack(state.context)
            if term == self._raft.term:
                self._local.confirmed_until = asked + VALID_SHARE * self._expected_grace
        return others

    def grace(self) -> float:
        """Return the seconds that this member, elected just now, adds to each lease."""
        return self._timeout if self._local.alone else max(LEAST_GRACE_S, self._timeout)
