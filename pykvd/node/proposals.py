"""Proposals: batched into one raft entry per turn of the loop, and answered when it is applied."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from google.protobuf.message import Message

from pykvd.apply.commands import BatchId, Command, Request, encode_batch, sign
from pykvd.auth.identity import Identity
from pykvd.errors import Code, Failure
from pykvd.node.driver import RaftDriver
from pykvd.node.responder import FutureResponder, Responder, Waiting, refuse
from pykvd.raft import NONE, ProposalDropped

#: Batches in flight at a time; a second one keeps the disks busy while the first is applied.
MAX_IN_FLIGHT: Final = 2
#: Most request bytes in one entry: it has to fit a message, and applying it must not take long.
ENTRY_BYTES_MAX: Final = 8 << 20


class Proposal:
    """A command to replicate; `since` is the time of the last tick before it arrived."""

    __slots__ = ("as_leader", "caller", "command", "payload", "request", "responder", "since")

    def __init__(
        self,
        command: Command,
        payload: bytes,
        request: Request,
        responder: Responder,
        as_leader: bool,
        caller: Identity | None,
        since: float,
    ) -> None:
        self.command = command
        self.payload = payload
        self.request = request
        self.responder = responder
        self.as_leader = as_leader
        self.caller = caller
        self.since = since


class Flight(NamedTuple):
    """A batch in flight; the times are on the loop's clock."""

    begun: float
    """When its first command was proposed."""
    sent: float
    """When Raft was given the batch."""
    term: int
    """Of the leader that Raft gave it to."""
    proposals: list[Proposal]


class Proposals:
    """Proposals that are not applied yet. Each is answered within `timeout` seconds."""

    def __init__(
        self, driver: RaftDriver, member_id: int, timeout: float, time_ns: Callable[[], int]
    ) -> None:
        self._driver = driver
        self._raft = driver.raft
        self._member_id = member_id
        self._timeout = timeout
        self._time_ns = time_ns
        self._loop = asyncio.get_running_loop()
        # Higher than before a restart: entries of that time may still be in the log.
        self._sequence = time_ns()
        self._batch: list[Proposal] = []
        self._batch_begun = 0.0
        self._ticked = self._loop.time()
        self._flush_armed = False
        #: Batches up to this one no longer count as in flight.
        self._settled = self._sequence
        self._waiting: dict[int, Flight] = {}
        self._stopped = False
        #: Proposals that were answered with a failure before they were applied.
        self.failed = 0

    @property
    def pending(self) -> int:
        """Proposals that wait to be applied."""
        return len(self._batch) + sum(len(each.proposals) for each in self._waiting.values())

    def deadline(self) -> float:
        """The deadline, on the loop's clock, of a request that begins now."""
        return self._loop.time() + self._timeout

    def propose(
        self,
        command: Command,
        payload: bytes,
        request: Request,
        responder: Responder,
        *,
        as_leader: bool = False,
        caller: Identity | None = None,
    ) -> None:
        """Replicate and apply a command; the responder gets the outcome.

        With `as_leader` it fails if this member loses leadership before it is in the log. The
        permissions of `caller` are checked when it is applied.
        """
        if self._stopped:
            raise Failure.STOPPED.error()
        if not self._batch:
            self._batch_begun = self._loop.time()
        self._batch.append(
            Proposal(command, payload, request, responder, as_leader, caller, self._ticked)
        )
        if not self._flush_armed:
            self.arm()

    async def execute(
        self,
        command: Command,
        request: Message,
        caller: Identity | None = None,
        call: Waiting | None = None,
    ) -> bytes:
        """Propose and wait; returns the serialized response. Raises RpcError.

        `call` is the client's call on whose behalf this is done, if any: when it ends, a command
        that is not proposed yet is dropped.
        """
        responder = FutureResponder(call)
        self.propose(command, request.SerializeToString(), request, responder, caller=caller)
        return await responder.future

    def arm(self) -> None:
        """Propose the gathered commands at the end of this turn of the loop."""
        if self._batch and not self._flush_armed:
            self._flush_armed = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_armed = False
        if not self._batch or self._stopped or self._raft.leader == NONE:
            return
        if self._sequence - self._settled >= MAX_IN_FLIGHT:
            return
        batch, self._batch = _split(self._drop_abandoned())
        if not batch:
            return
        self._sequence += 1
        commands = [
            sign(each.command, each.payload, each.caller)
            if each.caller
            else (each.command, each.payload)
            for each in batch
        ]
        data = encode_batch(BatchId(self._member_id, self._sequence), self._time_ns(), commands)
        try:
            self._raft.propose(data)
        except ProposalDropped:
            self._sequence -= 1
            self._batch = batch + self._batch
            return
        begun, sent = self._batch_begun, self._loop.time()
        self._waiting[self._sequence] = Flight(begun, sent, self._raft.term, batch)
        self._driver.process()

    def _drop_abandoned(self) -> list[Proposal]:
        """Drop gathered commands whose callers have given up; returns the others.

        They may have waited long, for a leader or for earlier batches. A command that its caller
        has given up must not take effect later.
        """
        wanted = [each for each in self._batch if not each.responder.done]
        if len(wanted) < len(self._batch):
            dropped = [each for each in self._batch if each.responder.done]
            _fail(dropped, Code.CANCELLED, "context canceled")
        return wanted

    def take(self, batch: BatchId) -> Flight | None:
        """Take the proposals of a batch that is being applied, if they are ours and still wait."""
        if batch.origin != self._member_id:
            return None
        # Earlier batches are applied too, or were lost on the way to the leader.
        self._settled = max(self._settled, batch.sequence)
        return self._waiting.pop(batch.sequence, None)

    def tick(self, now: float) -> None:
        """Fail proposals whose time is over; try again to propose the others."""
        sent_before = now - self._timeout
        late = [number for number, each in self._waiting.items() if each.sent < sent_before]
        for number in late:
            self._settled = max(self._settled, number)
            self._fail(self._waiting.pop(number).proposals, Failure.TIMEOUT)
        self._ticked = now
        if self._batch:
            self._give_up(sent_before)
            self._flush()

    def _give_up(self, since_before: float) -> None:
        """Fail commands that have waited too long to be proposed.

        They never take effect, so clients may repeat them: etcd answers DEADLINE_EXCEEDED too.
        """
        waiting = self._drop_abandoned()
        late = [each for each in waiting if each.since < since_before]
        self._batch = [each for each in waiting if each.since >= since_before]
        self.failed += len(late)
        _fail(late, Code.DEADLINE_EXCEEDED, "context deadline exceeded")

    def leader_changed(self) -> None:
        """Stop counting batches in flight against MAX_IN_FLIGHT: the old leader may lose them."""
        self._settled = self._sequence
        self.arm()

    def term_begun(self, term: int) -> None:
        """Propose again what earlier leaders did not get into the log: it cannot take effect now.

        Called when the first entry of `term` is applied. Entries of earlier terms come before it,
        and leaders take no proposals that were sent to an earlier one.
        """
        numbers = [number for number, each in self._waiting.items() if each.term < term]
        lost = [each for number in numbers for each in self._waiting.pop(number).proposals]
        self._fail([each for each in lost if each.as_leader], Failure.NOT_LEADER)
        self._batch = [each for each in lost if not each.as_leader] + self._batch
        self.arm()

    def snapshot_installed(self) -> None:
        """Fail all pending proposals with TIMEOUT: a snapshot replaced part of the log.

        We cannot know which of them it contains.
        """
        waiting, self._waiting = self._waiting, {}
        self._settled = self._sequence
        for flight in waiting.values():
            self._fail(flight.proposals, Failure.TIMEOUT)
        self.arm()

    def drop_duties(self) -> None:
        """Fail commands that only a leader may propose: the next one decides by its own clock."""
        duties = [proposal for proposal in self._batch if proposal.as_leader]
        self._batch = [proposal for proposal in self._batch if not proposal.as_leader]
        self._fail(duties, Failure.NOT_LEADER)

    def stop(self) -> None:
        """Fail all waiting proposals and refuse new ones."""
        self._stopped = True
        waiting = [each for flight in self._waiting.values() for each in flight.proposals]
        waiting += self._batch
        self._waiting, self._batch = {}, []
        self._fail(waiting, Failure.STOPPED)

    def _fail(self, proposals: Sequence[Proposal], failure: Failure) -> None:
        self.failed += len(proposals)
        _fail(proposals, failure.code, failure.text)


def _split(proposals: list[Proposal]) -> tuple[list[Proposal], list[Proposal]]:
    """Split into what the next entry holds, at least one proposal, and what has to wait."""
    size = 0
    for position, proposal in enumerate(proposals):
        size += len(proposal.payload)
        if size > ENTRY_BYTES_MAX and position:
            return proposals[:position], proposals[position:]
    return proposals, []


def _fail(proposals: Sequence[Proposal], code: int, text: str) -> None:
    for proposal in proposals:
        refuse(proposal.responder, code, text)
