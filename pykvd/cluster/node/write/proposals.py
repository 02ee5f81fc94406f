"""Batches commands into one Raft entry per loop iteration, and tracks them until they are applied.

While everything that waits fits into one entry, no client is identified. Otherwise the commands go
through the `Backlog`, which shares the entries fairly between clients. The *cost* of a command is
its size in bytes plus a fixed amount (`proposal.py`).
"""

import asyncio
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from google.protobuf.message import Message

from pykvd.cluster.node.driver import RaftDriver
from pykvd.cluster.node.responder import FutureResponder, Responder, WaitingCall, refuse
from pykvd.cluster.node.write.backlog import Backlog
from pykvd.cluster.node.write.entry_limit import ENTRY_COST_MIN, SMALL_COST, EntryLimit
from pykvd.cluster.node.write.proposal import COMMAND_COST, Admission, InFlightBatch, Proposal
from pykvd.common.etcd.errors import Code, Failure
from pykvd.common.status import DEADLINE
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.raft import NONE, ProposalDropped
from pykvd.store.apply.commands import ENVELOPED, BatchId, Command, Request, encode_batch, sign
from pykvd.store.auth.identity import Identity

#: The most batches that this member has proposed and not yet applied. A second batch keeps the
#: disks busy while the first is applied.
MAX_IN_FLIGHT: Final = 2
#: The most small batches in flight while they wait for a slow disk or link (`EntryLimit.pace`).
MAX_PACED: Final = 20
#: The shortest pause between two batches, in seconds. uvloop rounds a shorter delay to none, so the
#: loop would spin until the pause is over.
PAUSE_MIN_S: Final = 0.0006
#: A long backlog is searched for timed-out commands only once in this many ticks.
SWEEP_TICKS: Final = 5
#: A backlog of at most this many commands is searched for timed-out commands at every tick.
SHORT_BACKLOG: Final = 1000


class Proposals:
    """Batches this member's commands into Raft entries, and keeps them until they are applied.

    A queued command waits as long as entries are committed, and otherwise for `timeout` seconds; so
    does its entry. While the store lags, one small entry is proposed at each tick.
    """

    def __init__(
        self,
        driver: RaftDriver,
        member_id: int,
        timeout: float,
        time_ns: Callable[[], int],
        *,
        sequence: int,
        backlog: Backlog,
        admission: Admission,
    ) -> None:
        self._driver = driver
        self._raft = driver.raft
        self._member_id = member_id
        self._timeout = timeout
        self._time_ns = time_ns
        self._loop = asyncio.get_running_loop()
        # The sequence number of the last proposed batch of commands. It starts far from the numbers
        # used before a restart, because those batches may still be in the log.
        self._sequence = sequence
        self._now = self._loop.time
        #: The commands that have arrived since the last entry was proposed.
        self._batch: list[Proposal] = []
        #: The total cost, in bytes, of the commands that have arrived since the last entry.
        self._batch_cost = 0
        self._batch_begun = 0.0
        self._ticked = self._now()
        self.backlog = backlog
        #: The size and overload limits that a client's request must pass before it is proposed.
        self.admission = admission
        #: Batches that did not get into the log; they are proposed again before all other commands.
        self._again: list[list[Proposal]] = []
        self._limit = EntryLimit(admission.largest)
        self._command_cost = self._limit.command_cost
        self._throttled = False
        self._ticks = 0
        #: When a batch of this member was last committed, on the loop's clock.
        self._committed_at = -inf
        #: The total bytes of the applied entries that other members proposed.
        self._others = 0
        self._sent_at = 0.0
        self._flush_armed = False
        #: Whether a timer is running that will propose the next small entry, while earlier entries
        #: still wait for a slow disk or link.
        self._pausing = False
        #: Batches with a sequence number up to this one no longer count as in flight.
        self._settled = self._sequence
        self._waiting: dict[int, InFlightBatch] = {}
        self._stopped: Failure | None = None
        #: The number of proposals that failed before they were applied, such as by a timeout.
        self.failed = 0
        #: The number of proposals that were refused because the member is overloaded.
        self.refused = 0

    @property
    def pending(self) -> int:
        """The number of this member's commands that are queued or in flight, not yet applied."""
        batches = [self._batch, *self._again, *(each.proposals for each in self._waiting.values())]
        return len(self.backlog) + sum(map(len, batches))

    @property
    def queued(self) -> bool:
        """Whether any command is still waiting to be put into a Raft entry."""
        return bool(self._batch or self._again or self.backlog.cost)

    def propose(
        self,
        command: Command,
        payload: bytes,
        request: Request,
        responder: Responder,
        caller: Identity | None = None,
        as_leader: bool = False,
        write: WriteRequest | None = None,
        copied: int = 0,
    ) -> None:
        """Queue a command to be replicated and applied; `responder` gets the outcome.

        With `as_leader` the command fails if this member loses leadership before it is in the log.
        The permissions of `caller` are checked when it is applied. `write` is its envelope.
        `copied` is as in `Proposal`.
        """
        if self._stopped:
            raise self._stopped.error()
        if not self._batch:
            self._batch_begun = self._now()
        if write is not None:
            payload = write.SerializeToString()
        proposal = Proposal(
            command, payload, request, responder, as_leader, caller, self._ticked, write
        )
        if proposal.cost > self._command_cost:
            # Refuse the command here, because no peer would accept an entry of this size.
            raise Failure.REQUEST_TOO_LARGE.error()
        proposal.copied = copied
        self._batch.append(proposal)
        self._batch_cost += proposal.cost + copied
        if not self._flush_armed:
            self.arm()

    async def execute(
        self,
        command: Command,
        request: Message,
        caller: Identity | None = None,
        call: WaitingCall | None = None,
        *,
        as_leader: bool = False,
    ) -> bytes:
        """Propose a command and wait for its serialized response. Raises RpcError.

        `call` is the client's call on whose behalf this is done, if any: when it ends, a command
        that is not proposed yet is dropped.
        """
        responder = FutureResponder(call)
        self.propose(
            command, request.SerializeToString(), request, responder, caller, as_leader=as_leader
        )
        return await responder.wait()

    def arm(self) -> None:
        """Propose the gathered commands at the end of this loop iteration."""
        if not self._flush_armed and (self._batch or self.backlog.cost or self._again):
            self._flush_armed = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_armed = False
        backlog = self.backlog
        if (
            backlog.cost
            # Split the new commands over several Raft entries, by way of the backlog, only if they
            # clearly exceed the entry size limit: for a small excess, splitting costs more than it
            # saves.
            or self._batch_cost > self._limit.cost + ENTRY_COST_MIN
            or (backlog.estimates and len(self._batch) > 1)
            or self._throttled
        ):
            self._queue_batch()
        if not self._throttled:
            self._propose_entry(self._limit.cost)

    def _queue_batch(self) -> None:
        """Move the newly arrived commands to the backlog, and refuse those that it rejects."""
        batch = self._batch
        self._batch = []
        self._batch_cost = 0
        for each in batch:
            each.since = max(each.since, self._batch_begun)
        self._refuse([each for each in batch if not self.backlog.add(each)])

    def _next_batch(self, limit: int) -> list[Proposal]:
        if self._again:
            return self._again.pop(0)
        if self.backlog.cost:
            return self.backlog.take(limit)
        batch = self._batch
        self._batch = []
        self._batch_cost = 0
        return batch

    def _propose_entry(self, limit: int) -> None:
        in_flight = self._sequence - self._settled
        if self._raft.leader == NONE:
            return
        if in_flight >= MAX_IN_FLIGHT:
            if self._limit.paced_cost and in_flight < MAX_PACED:
                self._propose_paced()
            return
        # Under load, an empty entry is proposed now and then to measure the commit latency. Judge
        # the load by the lowest entry size limit, not the current one. Otherwise the measurements
        # would end once the limit had grown above the load.
        loaded = self.backlog.cost + self._batch_cost > ENTRY_COST_MIN
        probing = loaded and self._now() >= self._limit.probe_at
        if probing and not self._throttled:
            if not in_flight:
                self._send([], self._now(), 0)
                return
            # The empty entry that measures the commit latency must be the only one in flight, so
            # wait for the previous entry. Wait only for a while, because that entry may be lost.
            if self._now() < self._sent_at + self._timeout / 4:
                return
        self._send_next(limit)

    def _send_next(self, limit: int) -> None:
        waited = bool(self.backlog.cost or self._again)
        cost = self._batch_cost
        batch = _drop_abandoned(self._next_batch(limit))
        if not batch:
            self.arm()
        elif waited:
            self._send(batch, min(each.since for each in batch), sum(each.cost for each in batch))
        else:
            self._send(batch, self._batch_begun, cost)

    def _propose_paced(self) -> None:
        """Propose another small entry while earlier ones are in flight, at even intervals."""
        if self._pausing or not self._batch or self.backlog.cost or self._again:
            return
        cost = self._batch_cost + sum(each.cost for each in self._waiting.values())
        if cost > self._limit.paced_cost:
            return
        pause = self._sent_at + self._limit.pace - self._now()
        if pause > PAUSE_MIN_S:
            self._pausing = True
            self._loop.call_later(pause, self._end_pause)
        else:
            self._send_next(cost)

    def _end_pause(self) -> None:
        self._pausing = False
        self.arm()

    def _send(self, batch: list[Proposal], begun: float, cost: int) -> None:
        others = self._others if self._sequence == self._settled else -1
        self._sequence += 1
        commands = [
            (each.command, each.payload)
            if each.caller is None and each.write is None
            else sign(each.command | (ENVELOPED if each.write else 0), each.payload, each.caller)
            for each in batch
        ]
        data = encode_batch(BatchId(self._member_id, self._sequence), self._time_ns(), commands)
        try:
            self._raft.propose(data)
        except ProposalDropped:
            self._sequence -= 1
            if batch:
                self._again.insert(0, batch)
            return
        self._sent_at = now = self._now()
        term = self._raft.term
        self._waiting[self._sequence] = InFlightBatch(begun, now, term, batch, others, cost)
        self._driver.process()

    def take(self, batch: BatchId, size: int) -> InFlightBatch | None:
        """Remove and return the proposals of a committed batch, if their callers wait here.

        `size` is the batch's length in bytes.
        """
        # The batch has no callers here if another member proposed it, or if this process has not
        # reached its sequence number: then it is from before a restart.
        if batch.origin != self._member_id or batch.sequence > self._sequence:
            self._others += size
            return None
        # All earlier batches of this member are applied too, or were lost on the way to the leader.
        self._settled = max(self._settled, batch.sequence)
        in_flight = self._waiting.pop(batch.sequence, None)
        if in_flight is not None:
            self._committed_at = now = self._now()
            seconds = now - in_flight.sent
            cost = size + COMMAND_COST * len(in_flight.proposals)
            if in_flight.others >= 0 and cost <= SMALL_COST:
                self._limit.sample(now, seconds, self._others - in_flight.others)
            else:
                self._limit.observe(seconds, cost, full=self.backlog.cost > 0)
        return in_flight

    def tick(self, now: float) -> None:
        """Fail the proposals that have timed out, and try again to propose the queued commands."""
        sent_before = now - self._timeout
        late = [number for number, each in self._waiting.items() if each.sent < sent_before]
        for number in late:
            self._settled = max(self._settled, number)
            self._fail(self._waiting.pop(number).proposals, Failure.TIMEOUT)
        self._ticked = now
        self._ticks += 1
        if len(self.backlog) <= SHORT_BACKLOG or self._ticks % SWEEP_TICKS == 0:
            self._give_up(sent_before)
        self.backlog.age()
        self._throttled = self.admission.store_lags
        self._flush()
        if self._throttled:
            self._propose_entry(ENTRY_COST_MIN)

    def _remove(self, unwanted: Callable[[Proposal], bool]) -> list[Proposal]:
        """Remove and return the queued commands for which `unwanted` is true."""
        removed = self.backlog.remove(unwanted)
        for batch in (*self._again, self._batch):
            kept: list[Proposal] = []
            for each in batch:
                (removed if unwanted(each) else kept).append(each)
            batch[:] = kept
        self._batch_cost = sum(each.cost + each.copied for each in self._batch)
        return removed

    def _give_up(self, before: float) -> None:
        """Time out commands that were queued before `before`, if nothing was committed since then.

        These commands never take effect. While entries are committed every client is served in the
        end, so only the client's own deadline counts.
        """
        if not self.queued:
            return
        stalled = self._committed_at < before
        late = _drop_abandoned(
            self._remove(lambda each: (stalled and each.since < before) or each.responder.done)
        )
        self.failed += len(late)
        _fail(late, Code.DEADLINE_EXCEEDED, DEADLINE)

    def _refuse(self, proposals: list[Proposal]) -> None:
        self.refused += len(proposals)
        self._fail(proposals, Failure.TOO_MANY_REQUESTS)

    def leader_changed(self) -> None:
        """Stop counting batches in flight against MAX_IN_FLIGHT: the old leader may lose them."""
        self._settled = self._sequence
        self._limit = EntryLimit(self.admission.largest)
        self.arm()

    def term_begun(self, term: int) -> None:
        """Propose again the batches that earlier leaders did not get into the log.

        Called when the first entry of `term` is applied. Those batches cannot take effect any more:
        entries of earlier terms come before that entry, and leaders take no proposals that were
        sent to an earlier leader.
        """
        numbers = [number for number, each in self._waiting.items() if each.term < term]
        lost = [self._waiting.pop(number).proposals for number in numbers]
        # Stop counting the lost batches as in flight here too: if the same member leads again,
        # `leader_changed` was not called.
        self._settled = max([self._settled, *numbers])
        self._again[:0] = [[each for each in batch if not each.as_leader] for batch in lost]
        leader_proposals = [each for batch in lost for each in batch if each.as_leader]
        self._fail(leader_proposals, Failure.NOT_LEADER)
        self.arm()

    def snapshot_installed(self) -> None:
        """Fail all proposals in flight with TIMEOUT, after a snapshot replaced part of the log.

        This member cannot know which of them the snapshot contains.
        """
        waiting, self._waiting = self._waiting, {}
        self._settled = self._sequence
        for in_flight in waiting.values():
            self._fail(in_flight.proposals, Failure.TIMEOUT)
        self.arm()

    def drop_leader_proposals(self) -> None:
        """Fail the queued commands that only a leader may propose, after losing leadership.

        The next leader decides by its own clock whether to propose them.
        """
        self._fail(self._remove(lambda each: each.as_leader), Failure.NOT_LEADER)

    def stop(self, why: Failure = Failure.STOPPED) -> None:
        """Fail all waiting proposals and refuse new ones."""
        self._stopped = self._stopped or why
        waiting = [each for in_flight in self._waiting.values() for each in in_flight.proposals]
        waiting += self._remove(lambda _: True)
        self._waiting = {}
        self._again = []
        self._fail(waiting, why)

    def _fail(self, proposals: Sequence[Proposal], failure: Failure) -> None:
        self.failed += len(proposals)
        _fail(proposals, failure.code, failure.text)


def _drop_abandoned(batch: list[Proposal]) -> list[Proposal]:
    """Fail the commands whose callers have given up, and return the other commands.

    Commands may have waited long, for a leader or for earlier batches. A command that its caller
    has given up must not take effect later.
    """
    wanted = [each for each in batch if not each.responder.done]
    if len(wanted) < len(batch):
        dropped = [each for each in batch if each.responder.done]
        _fail(dropped, Code.CANCELLED, "context canceled")
    return wanted


def _fail(proposals: Sequence[Proposal], code: int, text: str) -> None:
    for proposal in proposals:
        refuse(proposal.responder, code, text)
